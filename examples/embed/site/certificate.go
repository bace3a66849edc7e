package site

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"log"
	"os"
	"sync/atomic"
	"time"

	"golang.org/x/net/idna"
)

// certificateFiles has the certificate of a public server.
type certificateFiles struct {
	chain, key string // the names of the files
	inUse      atomic.Pointer[tls.Certificate]
}

// open reads the first certificate. It only warns if other servers will reject
// that one, because a renewal needs no restart, and some apps still work.
func (f *certificateFiles) open(domain string) error {
	c, err := f.read(domain)
	if err != nil {
		return fmt.Errorf("reading the certificate: %w", err)
	}
	if err := verify(c); err != nil {
		log.Printf("push services will reject %s: %v", f.chain, err)
	}
	f.inUse.Store(c)
	return nil
}

// Certificate returns the certificate of a public server. It reads the files
// each time, so that a renewed certificate needs no restart. If a renewal has
// spoilt them, the last good certificate stays in use.
func (o Options) Certificate() (*tls.Certificate, error) {
	previous := o.files.inUse.Load()
	next, err := o.files.read(o.Domain)
	// A private authority fails both checks, and must not prevent a renewal.
	if err == nil && (verify(previous) == nil || time.Now().After(next.Leaf.NotAfter)) {
		err = verify(next)
	}
	if err != nil {
		log.Printf("the previous certificate stays in use: %v", err)
		return previous, nil
	}
	o.files.inUse.Store(next)
	return next, nil
}

// read returns a certificate that is for the domain, and matches its key.
func (f *certificateFiles) read(domain string) (*tls.Certificate, error) {
	chain, chainErr := readPEM(f.chain)
	key, keyErr := readPEM(f.key)
	name, nameErr := idna.ToASCII(domain) // a certificate has the form of DNS
	if err := errors.Join(chainErr, keyErr, nameErr); err != nil {
		return nil, err
	}
	c, err := tls.X509KeyPair(chain, key)
	if err != nil {
		return nil, err
	}
	return &c, c.Leaf.VerifyHostname(name)
}

// readPEM lets each block of a file begin a line. Package pem would silently
// skip a block after a byte-order mark, or after a missing line end.
func readPEM(file string) ([]byte, error) {
	text, err := os.ReadFile(file)
	return bytes.ReplaceAll(text, []byte("-----BEGIN"), []byte("\n-----BEGIN")), err
}

// verify checks c as another server does.
func verify(c *tls.Certificate) error {
	issuers := x509.NewCertPool()
	for _, der := range c.Certificate[1:] {
		issuer, err := x509.ParseCertificate(der)
		if err != nil {
			return err
		}
		issuers.AddCert(issuer)
	}
	_, err := c.Leaf.Verify(x509.VerifyOptions{Intermediates: issuers})
	if _, ok := errors.AsType[x509.UnknownAuthorityError](err); ok {
		return fmt.Errorf("its chain is missing, or leads to no public authority: %w", err)
	}
	return err
}
