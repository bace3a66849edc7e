package pushlink

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/xmpp-push/push/internal/hostcall"
)

// This file contains the proofs of a domain: certificates and dialback keys.

// certificate returns this server's certificate.
func (l *Link) certificate() (*tls.Certificate, error) {
	c, err := hostcall.Ask(context.Background(), l.certificateFunc, "", hostTimeout,
		func(context.Context) (*tls.Certificate, error) { return l.cfg.Certificate() })
	if err == nil && (c == nil || len(c.Certificate) == 0 || c.PrivateKey == nil) {
		err = errors.New("the certificate or its key is missing")
	}
	if err != nil {
		return nil, fmt.Errorf("Config.Certificate failed: %w", err)
	}
	return c, nil
}

// tlsConfig returns the TLS settings for both directions. domain is the other
// server's domain if this server connects.
func (l *Link) tlsConfig(domain string) *tls.Config {
	return &tls.Config{
		ServerName: domain, RootCAs: l.cfg.Roots, MinVersion: tls.VersionTLS12,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return l.certificate()
		},
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return l.certificate()
		},
		// Package tls would refuse a certificate without the usage clientAuth,
		// which Let's Encrypt no longer issues. The method verify checks it.
		ClientAuth:             tls.RequestClientCert,
		SessionTicketsDisabled: true,
	}
}

// verify checks that chain is valid for a server of the domain.
func (l *Link) verify(chain []*x509.Certificate, domain string) error {
	if len(chain) == 0 {
		return errors.New("no certificate was presented")
	}
	options := x509.VerifyOptions{
		DNSName: domain, Roots: l.cfg.Roots, Intermediates: x509.NewCertPool(),
	}
	for _, c := range chain[1:] {
		options.Intermediates.AddCert(c)
	}
	_, err := chain[0].Verify(options)
	return err
}

// checkOwn returns a fault for which other servers would refuse this server's
// certificate, or nil. It also reports whether the certificate has the usage
// clientAuth.
func (l *Link) checkOwn() (clientAuth bool, err error) {
	c, err := l.certificate()
	if err != nil {
		return false, err
	}
	chain, err := x509.ParseCertificates(slices.Concat(c.Certificate...))
	if err == nil && isASCII(l.cfg.Domain) {
		err = l.verify(chain, l.cfg.Domain)
	}
	if err != nil {
		return false, fmt.Errorf("this server's certificate is not valid; replace it: %w", err)
	}
	usage := chain[0].ExtKeyUsage
	return len(usage) == 0 || slices.Contains(usage, x509.ExtKeyUsageClientAuth), nil
}

func isASCII(s string) bool {
	return !strings.ContainsFunc(s, func(r rune) bool { return r < ' ' || r > '~' })
}

// dialbackKey returns the key for the stream with the given ID from this server
// to the domain (XEP-0185 §2).
func (l *Link) dialbackKey(domain, id string) string {
	secret := sha256.Sum256([]byte(l.cfg.Secret))
	mac := hmac.New(sha256.New, hex.AppendEncode(nil, secret[:]))
	mac.Write([]byte(domain + " " + l.cfg.Domain + " " + id))
	return hex.EncodeToString(mac.Sum(nil))
}
