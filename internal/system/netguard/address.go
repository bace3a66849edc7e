// Package netguard connects to hosts that users have named. It keeps these
// connections out of private networks. It also guards connections that the host
// has made against panics.
package netguard

import (
	"net"
	"net/netip"
	"strings"
)

// This file decides to which addresses the server may connect.

// Allows reports whether the server may connect to a. It may connect to
// addresses in networks, and to public addresses outside the networks of this
// machine.
func Allows(networks []netip.Prefix, a netip.Addr) bool {
	a = a.Unmap().WithZone("")
	for _, n := range networks {
		if n.Contains(a) {
			return true
		}
	}
	if nat64Prefix.Contains(a) {
		b := a.As16()
		a = netip.AddrFrom4([4]byte(b[12:]))
	}
	return IsPublic(a) && !isNeighbour(a)
}

// nat64Prefix is the prefix of the IPv6 addresses with which machines without
// IPv4 reach IPv4 addresses. The last four bytes are the IPv4 address. RFC 6052
// §3.1 forbids private IPv4 addresses here. Some gateways do not enforce this
// rule, so Allows checks the IPv4 address.
var nat64Prefix = netip.MustParsePrefix("64:ff9b::/96")

// specialNetworks lists networks that are not public and that the methods of
// netip.Addr do not recognize. Most of them are in IANA's registries of
// special-purpose addresses (RFC 6890). Others are IPv6 networks for gateways
// to IPv4. Their addresses contain an IPv4 address, which could be private.
var specialNetworks = func() (list []netip.Prefix) {
	for s := range strings.FieldsSeq(`
		0.0.0.0/8 100.64.0.0/10 192.0.0.0/24 192.0.2.0/24 192.88.99.0/24
		198.18.0.0/15 198.51.100.0/24 203.0.113.0/24 240.0.0.0/4
		64:ff9b:1::/48 100::/64 2001::/23 2001:db8::/32 2002::/16 3fff::/20
		5f00::/16 fec0::/10 ::/96`) {
		list = append(list, netip.MustParsePrefix(s))
	}
	return list
}()

// IsPublic reports whether a can be reached from the internet. Unlike Allows,
// it accepts the public addresses of this machine.
func IsPublic(a netip.Addr) bool {
	if !a.IsValid() || !a.IsGlobalUnicast() || a.IsPrivate() {
		return false
	}
	for _, n := range specialNetworks {
		if n.Contains(a) {
			return false
		}
	}
	return true
}

// isNeighbour reports whether a belongs to this machine, or to a network of
// this machine. Such a network can have public addresses and still be behind a
// firewall.
func isNeighbour(a netip.Addr) bool {
	own, err := net.InterfaceAddrs()
	if err != nil {
		return false
	}
	for _, o := range own {
		if n, err := netip.ParsePrefix(o.String()); err == nil && n.Masked().Contains(a) {
			return true
		}
	}
	return false
}
