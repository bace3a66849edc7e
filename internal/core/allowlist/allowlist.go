// Package allowlist reads the setting Policy.AllowedServices, and matches push
// services against it.
package allowlist

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strconv"
	"strings"

	"github.com/xmpp-push/push/internal/wire/addr"
)

// Allows reports whether list permits a push service, which is a JID or the
// origin of a Web Push endpoint. An empty list permits all services.
func Allows(list, service string) bool {
	if list == "" {
		return true
	}
	domain, port := ServiceHost(service)
	for entry := range strings.FieldsFuncSeq(list, isListSeparator) {
		pattern, listedPort := splitPort(strings.TrimPrefix(entry, "https://"))
		if listedPort == port && matchesDomain(pattern, domain) {
			return true
		}
	}
	return false
}

// isListSeparator reports whether r separates the entries of AllowedServices.
func isListSeparator(r rune) bool { return strings.ContainsRune(", \t\r\n", r) }

// ServiceHost returns the prepared domain of a push service. For a Web Push
// endpoint it also returns the port, as splitPort does.
func ServiceHost(service string) (domain, port string) {
	host, isWebPush := strings.CutPrefix(service, "https://")
	if !isWebPush {
		return addr.Spelled(addr.Domain(addr.Bare(service))), ""
	}
	domain, port = splitPort(host)
	return addr.Spelled(domain), port
}

// splitPort splits "push.example.net:8443". The port is empty if it is missing
// or 443.
func splitPort(host string) (domain, port string) {
	host = strings.TrimSuffix(host, ":443")
	if strings.HasSuffix(host, "]") { // an IPv6 address is in brackets
		return host, ""
	}
	domain, port, _ = strings.CutLast(host, ":")
	return domain, port
}

// matchesDomain reports whether a prepared domain is pattern, or a subdomain of
// a pattern such as "*.example.net".
func matchesDomain(pattern, domain string) bool {
	parent, isWildcard := strings.CutPrefix(pattern, "*.")
	if !isWildcard {
		return addr.Spelled(pattern) == domain
	}
	labels, ok := strings.CutSuffix(domain, addr.Spelled(parent))
	return ok && strings.HasSuffix(labels, ".")
}

// Check returns an error if list has an entry that cannot mean what the
// operator wants.
func Check(list string) error {
	entries := strings.FieldsFunc(list, isListSeparator)
	if list != "" && len(entries) == 0 {
		return errors.New("Policy.AllowedServices lists nothing; to allow all services, " +
			"leave it empty")
	}
	for _, entry := range entries {
		if fault := entryFault(entry); fault != "" {
			return fmt.Errorf("Policy.AllowedServices has %.64q, which %s", entry, fault)
		}
	}
	return nil
}

// entryFault says what is wrong with an entry of Policy.AllowedServices. The
// result is empty for a valid entry.
func entryFault(entry string) string {
	notDomains := []string{"*", "all", "any", "none", "off", "no", "false", "on", "yes", "true"}
	if slices.Contains(notDomains, strings.ToLower(entry)) {
		return "is not a domain; list the domains of push services, or leave the setting " +
			"empty to allow all; push.invalid allows none"
	}
	host := strings.TrimPrefix(entry, "https://")
	if strings.ContainsAny(host, "@/") {
		return "is more than a domain; write only the domain, such as push.example.net"
	}
	domain, port := splitPort(host)
	if strings.HasSuffix(host, ":") || port != "" && !isPort(port) {
		return "has a port that is not a number from 1 to 65535"
	}
	if !isDomain(strings.TrimPrefix(domain, "*.")) {
		return "is not a domain such as push.example.net or *.push.example.net"
	}
	return ""
}

// isPort reports whether s is a port number without leading zeros.
func isPort(s string) bool {
	_, err := strconv.ParseUint(s, 10, 16)
	return err == nil && s[0] != '0'
}

// isDomain reports whether s can be the domain of a JID. That includes IP
// addresses.
func isDomain(s string) bool {
	if strings.HasPrefix(s, "[") && strings.HasSuffix(s, "]") {
		_, err := netip.ParseAddr(s[1 : len(s)-1])
		return err == nil
	}
	// Package jid accepts more characters than DNS does.
	if s == "" || s[0] == '-' || strings.ContainsAny(s, `!"#$%&'()*+:;<=>?[\]^{|}~`) {
		return false
	}
	prepared, err := addr.Routed(s)
	return err == nil && !slices.Contains(strings.Split(prepared, "."), "")
}
