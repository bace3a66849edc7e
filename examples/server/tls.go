package main

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/net/idna"

	"github.com/xmpp-push/push/internal/filelock"
)

// UseTLS enables STARTTLS. The file contains the server's certificate and its
// private key in PEM. If the file does not exist, UseTLS creates it with a
// self-signed certificate. Clients remember that they trust a certificate, so
// it must stay the same after a restart. If file is empty, UseTLS creates a
// certificate that is not stored.
func (s *Server) UseTLS(file string) error {
	text, err := os.ReadFile(file)
	if file == "" || errors.Is(err, fs.ErrNotExist) {
		if text, err = newCertificate(s.domain); err == nil && file != "" {
			if err = errors.Join(os.MkdirAll(filepath.Dir(file), 0o700), filelock.WriteOnce(file, text)); err == nil {
				text, err = os.ReadFile(file) // another server may have been faster
			}
		}
	}
	if err != nil {
		return fmt.Errorf("the certificate: %w", err)
	}
	pair, err := tls.X509KeyPair(text, text)
	if err != nil {
		return fmt.Errorf("the certificate in %s: %w", file, err)
	}
	s.tls = &tls.Config{Certificates: []tls.Certificate{pair}, MinVersion: tls.VersionTLS12}
	return nil
}

// newCertificate returns a self-signed certificate for domain, and its private
// key.
func newCertificate(domain string) ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	name, err := idna.ToASCII(domain)
	if err != nil {
		return nil, err
	}
	now := time.Now()
	template := &x509.Certificate{
		Subject:   pkix.Name{CommonName: name},
		DNSNames:  []string{name},
		NotBefore: now.Add(-time.Hour),
		NotAfter:  now.AddDate(10, 0, 0),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	return append(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})...,
	), err
}
