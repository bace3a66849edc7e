package main

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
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
		if err := checkLine(line); err != nil {
			return nil, fmt.Errorf("line %d of %s: %w", i+1, file, err)
		}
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

// checkLine returns an error for a line of accounts that would give somebody
// another password than its writer has meant.
func checkLine(line string) error {
	_, password, _ := strings.Cut(line, ":")
	switch {
	case strings.HasPrefix(line, "#") && !strings.Contains(line, "\r"): // only a comment
		return nil
	case strings.ContainsAny(line, "\x00\uFFFD"): // U+FFFD matches invalid UTF-8 too
		return errors.New("the encoding is unknown; save the file as UTF-8")
	case strings.Contains(line, "\r"):
		return errors.New("a CR has no LF; save the file with the line ends LF or CRLF")
	case commentSign.MatchString(strings.TrimSpace(password)):
		return errors.New(`the password has a space and "#"; give a comment its own line`)
	}
	return nil
}

// commentSign matches a # that seems to begin a comment.
var commentSign = regexp.MustCompile(`[\s\p{Z}]#`)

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
