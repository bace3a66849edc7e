package main

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"

	"mellium.im/xmpp/jid"
)

// This file reads the files that the flags name. It has nothing about push.

// readAccounts returns the password of each account in a file. Its errors quote
// no line, because that may contain a password.
func readAccounts(file string) (map[string]string, error) {
	text, err := readText(file)
	if err != nil {
		return nil, err
	}
	passwords := make(map[string]string)
	for i, line := range strings.Split(text, "\n") {
		line = strings.TrimSpace(line)
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		name, password, _ := strings.Cut(line, ":")
		account, err := jid.New(name, "example.com", "") // prepares the name, as a login does
		if err != nil || name == "" || password == "" {
			return nil, fmt.Errorf("line %d of %s is not NAME:PASSWORD", i+1, file)
		}
		passwords[account.Localpart()] = strings.TrimSpace(password)
	}
	if len(passwords) == 0 {
		return nil, fmt.Errorf("write a line NAME:PASSWORD for each account into %s", file)
	}
	return passwords, nil
}

// loadCertificate is like tls.LoadX509KeyPair, but reads with readText.
func loadCertificate(certFile, keyFile string) (tls.Certificate, error) {
	cert, err := readText(certFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	key, err := readText(keyFile)
	if err != nil {
		return tls.Certificate{}, err
	}
	// Package pem silently skips a block that does not begin a line, as in
	// files that were joined with cat.
	ownLine := strings.NewReplacer("-----BEGIN", "\n-----BEGIN")
	return tls.X509KeyPair([]byte(ownLine.Replace(cert)), []byte(ownLine.Replace(key)))
}

// checkCertificate returns why clients and other servers will refuse c, or nil.
func checkCertificate(c tls.Certificate) error {
	chain, err := x509.ParseCertificates(slices.Concat(c.Certificate...))
	if err != nil {
		return err
	}
	issuers := x509.NewCertPool()
	for _, issuer := range chain[1:] {
		issuers.AddCert(issuer)
	}
	_, err = chain[0].Verify(x509.VerifyOptions{Intermediates: issuers})
	return err
}

// readText returns a file's content without a byte-order mark. It refuses more
// than 1 MB.
func readText(file string) (string, error) {
	const limit = 1 << 20
	f, err := os.Open(file)
	if err != nil {
		return "", err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, limit+1))
	if len(data) > limit {
		return "", fmt.Errorf("%s has more than 1 MB", file)
	}
	return strings.TrimPrefix(string(data), "\ufeff"), err
}
