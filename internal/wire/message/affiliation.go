package message

import (
	"github.com/xmpp-push/push/internal/wire/addr"
	"github.com/xmpp-push/push/internal/wire/stanzaxml"
)

// This file reads the notice with which a push service removes a registration.

// ReadRevokedNode reads a <pubsub/>, and returns the node for which it gives
// the account the affiliation "none". The <affiliation/> is a child of the
// <pubsub/> in XEP-0357 §8, and of an <affiliations/> in XEP-0060 §8.9.4.
func ReadRevokedNode(r *stanzaxml.Reader, account *addr.Matcher) (node string, found bool) {
	readEntry := func(parentNode string) {
		isNone := r.Is(nsPubsub, "affiliation") && r.SharedAttr("affiliation") == "none"
		if isNone && account.Matches(r.SharedAttr("jid")) {
			node = parentNode
			found = true
		}
	}
	pubsubNode := r.Attr("node")
	for range r.Children {
		if !r.Is(nsPubsub, "affiliations") {
			readEntry(pubsubNode)
			continue
		}
		listNode := r.Attr("node")
		for range r.Children {
			readEntry(listNode)
		}
	}
	return node, found
}
