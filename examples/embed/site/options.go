// Package site has what the example needs to run on a machine: its flags,
// ports, files and database, and the operator's login. It knows nothing of
// push. Your server has its own code for this, so you need not read it.
package site

import (
	"errors"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"regexp"
	"strings"

	"mellium.im/xmpp/jid"
)

// Options are the server's flags and accounts.
type Options struct {
	Dir       string // the folder for the server's data
	Port      int    // the port for clients
	AdminPort int    // the port for the operator's pages; zero chooses a free one
	Strict    bool   // the server looks for its own mistakes
	Domain    string
	S2S       string // the address at which a public server accepts other servers
	// Networks has the private networks in which other servers can be.
	Networks []netip.Prefix
	// Users has the passwords of a public server's accounts, by bare JID.
	// It is nil for a server that is not public.
	Users map[string]string

	files *certificateFiles
}

// ParseFlags adds the flags of the Options to those of package flag, and parses
// the command line. It creates the server's folder. Without the flag -domain,
// the server has the given domain, and is not public.
func ParseFlags(domain string) (Options, error) {
	o := Options{Domain: domain, files: new(certificateFiles)}
	flag.StringVar(&o.Dir, "dir", "", "the `folder` for the server's data")
	flag.IntVar(&o.Port, "port", 5222, "the `port` for clients")
	public := flag.String("domain", "", "your `domain`, for clients and servers on the internet")
	flag.StringVar(&o.files.chain, "certificate", "",
		"the `file` with the domain's certificate and its chain, in PEM")
	flag.StringVar(&o.files.key, "key", "", "the `file` with the certificate's key, in PEM")
	flag.IntVar(&o.AdminPort, "admin-port", 0,
		"the `port` for the operator's pages, on this machine (default: a free one)")
	flag.StringVar(&o.S2S, "s2s", ":5269", "with -domain, the `address` for other servers")
	flag.Func("s2s-network", "a private `network` with other servers, such as 10.0.0.0/8",
		o.addNetwork)
	flag.BoolVar(&o.Strict, "strict", false, "log mistakes in the use of the library")
	flag.Parse()

	switch {
	case o.Dir == "":
		return Options{}, errors.New("the flag -dir is required; -h lists the flags")
	case flag.NArg() > 0: // all users of the machine could read a password here
		return Options{}, fmt.Errorf("give only flags; accounts belong in %s", o.accountsFile())
	case *public == "" && (o.files.chain != "" || o.files.key != ""):
		return Options{}, errors.New("a certificate needs the flag -domain")
	}
	err := os.MkdirAll(o.Dir, 0o700)
	if err == nil && *public != "" {
		err = o.makePublic(*public)
	}
	return o, err
}

func (o *Options) addNetwork(text string) error {
	network, err := netip.ParsePrefix(text)
	if err != nil {
		return err
	}
	o.Networks = append(o.Networks, network)
	return nil
}

// makePublic sets the domain and the accounts, and checks the certificate.
func (o *Options) makePublic(domain string) error {
	address, err := jid.New("", domain, "")
	if err != nil {
		return fmt.Errorf("the flag -domain: %w", err)
	}
	o.Domain = address.String()
	if o.files.chain == "" || o.files.key == "" {
		return errors.New("a domain needs the flags -certificate and -key")
	}
	if err := o.files.open(o.Domain); err != nil {
		return err
	}
	return o.readAccounts(address)
}

func (o Options) accountsFile() string { return filepath.Join(o.Dir, "accounts") }

// readAccounts sets Users. It creates the file of accounts if necessary, since
// an editor would let other users read it. Its errors quote no line, because of
// the passwords.
func (o *Options) readAccounts(domain jid.JID) error {
	file := o.accountsFile()
	text, err := os.ReadFile(file)
	if errors.Is(err, os.ErrNotExist) {
		err = os.WriteFile(file, nil, 0o600)
	}
	if err != nil {
		return err
	}
	o.Users = make(map[string]string)
	for i, line := range strings.Split(strings.TrimPrefix(string(text), "\uFEFF"), "\n") {
		line = strings.TrimSpace(line)
		if err := checkLine(line); err != nil {
			return fmt.Errorf("line %d of %s: %w", i+1, file, err)
		}
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}
		name, password, _ := strings.Cut(line, ":")
		user, err := domain.WithLocal(name)
		if err != nil || name == "" || password == "" || o.Users[user.String()] != "" {
			return fmt.Errorf("line %d of %s is not NAME:PASSWORD with a new name", i+1, file)
		}
		o.Users[user.String()] = strings.TrimSpace(password)
	}
	if len(o.Users) == 0 {
		return fmt.Errorf("write a line NAME:PASSWORD for each account into %s", file)
	}
	return nil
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

// IsPublic reports whether the server has a real domain and its certificate.
func (o Options) IsPublic() bool { return o.Users != nil }
