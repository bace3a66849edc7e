package api

import (
	"encoding"
	"encoding/json"
	"encoding/xml"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
	"github.com/xmpp-push/push/internal/inside"
	"github.com/xmpp-push/push/internal/test/testenv"
	"github.com/xmpp-push/push/wishes"
)

// This file tests what a Stanza means to its recipient.

// meanings contains message types and children, with the expected result of
// both readers.
var meanings = []struct {
	name, typ, inside string
	content           Content
	class             Class
	details           *Details
}{
	{"text", "chat", `<body>hi</body>`, ContentText, ClassImportant, nil},
	{"error with a body", "error", `<body>hi</body><error type="cancel"/>`, ContentError, ClassPlain, nil},
	{"error of a call", "error", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/><error type="cancel"/>`, ContentError, ClassPlain, nil},
	{"correction", "chat", `<body>hi</body><replace xmlns="urn:xmpp:message-correct:0" id="m0"/>`, ContentCorrection, ClassPlain, &Details{Target: "m0"}},
	{"encrypted correction", "chat", `<encrypted xmlns="urn:xmpp:omemo:2"><payload/></encrypted><replace xmlns="urn:xmpp:message-correct:0" id="m0"/>`, ContentCorrection, ClassPlain, &Details{Target: "m0"}},
	{"correction of another namespace", "chat", `<body>hi</body><replace xmlns="urn:xmpp:message-correct:1" id="m0"/>`, ContentText, ClassImportant, nil},
	{"retraction", "chat", `<retract xmlns="urn:xmpp:message-retract:1" id="m0"/><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:message-retract:1"/><body>/me retracted</body>`, ContentRetraction, ClassPlain, &Details{Target: "m0"}},
	{"retraction, older version", "chat", `<apply-to xmlns="urn:xmpp:fasten:0" id="m0"><retract xmlns="urn:xmpp:message-retract:0"/></apply-to><body>/me retracted</body>`, ContentRetraction, ClassPlain, &Details{Target: "m0"}},
	{"other element fastened", "chat", `<apply-to xmlns="urn:xmpp:fasten:0" id="m0"><external name="body"/></apply-to><body>hi</body>`, ContentText, ClassImportant, nil},
	{"moderation", "groupchat", `<retract xmlns="urn:xmpp:message-retract:1" id="r0"><moderated xmlns="urn:xmpp:message-moderate:1" by="a@b/c"/></retract>`, ContentModeration, ClassPlain, &Details{Target: "r0"}},
	{"moderation, older version", "groupchat", `<apply-to xmlns="urn:xmpp:fasten:0" id="r0"><moderated xmlns="urn:xmpp:message-moderate:0"><retract xmlns="urn:xmpp:message-retract:0"/></moderated></apply-to>`, ContentModeration, ClassPlain, &Details{Target: "r0"}},
	{"moderated without a retraction", "groupchat", `<moderated xmlns="urn:xmpp:message-moderate:1"/><body>hi</body>`, ContentText, ClassImportant, nil},
	{"reaction", "chat", `<reactions xmlns="urn:xmpp:reactions:0" id="m0"><reaction>👋</reaction></reactions>`, ContentReaction, ClassPlain, &Details{Target: "m0"}},
	{"reaction with fallback", "chat", `<body>👋</body><reactions xmlns="urn:xmpp:reactions:0" id="m0"><reaction>👋</reaction></reactions><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reactions:0"><body/></fallback>`, ContentReaction, ClassPlain, &Details{Target: "m0"}},
	{"fallback body without the element", "chat", `<body>👋</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reactions:0"/>`, ContentNone, ClassPlain, nil},
	{"fallback of a part", "chat", `<body>https://a hi</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:sfs:0"><body start="0" end="9"/></fallback>`, ContentText, ClassImportant, nil},
	{"fallback for an unknown element", "chat", `<body>hi</body><fallback xmlns="urn:xmpp:fallback:0" for="some:thing"/>`, ContentText, ClassImportant, nil},
	{"fallback without for", "chat", `<body>hi</body><fallback xmlns="urn:xmpp:fallback:0"/>`, ContentText, ClassImportant, nil},
	{"fallback of a marker", "chat", `<body>seen</body><displayed xmlns="urn:xmpp:chat-markers:0" id="m0"/><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:chat-markers:0"/>`, ContentDisplayed, ClassPlain, &Details{Target: "m0"}},
	{"direct invitation", "", `<x xmlns="jabber:x:conference" jid="Verona@Rooms.example.net"/>`, ContentInvitation, ClassImportant, &Details{Room: "verona@rooms.example.net"}},
	{"direct invitation with a body", "chat", `<x xmlns="jabber:x:conference" jid="verona@rooms.example.net"/><body>come</body>`, ContentInvitation, ClassImportant, &Details{Room: "verona@rooms.example.net"}},
	{"invitation without a room", "chat", `<x xmlns="jabber:x:conference"/>`, ContentNone, ClassPlain, nil},
	{"invitation with an invalid JID", "chat", `<x xmlns="jabber:x:conference" jid="@"/>`, ContentInvitation, ClassImportant, nil},
	{"mediated invitation", "", `<x xmlns="http://jabber.org/protocol/muc#user"><invite from="a@b"/></x>`, ContentInvitation, ClassImportant, &Details{Inviter: "a@b"}},
	{"mediated invitation without an inviter", "", `<x xmlns="http://jabber.org/protocol/muc#user"><invite/></x>`, ContentInvitation, ClassImportant, nil},
	{"private message in a room", "chat", `<body>hi</body><x xmlns="http://jabber.org/protocol/muc#user"/>`, ContentText, ClassImportant, &Details{Private: true}},
	{"message to a room by an old client", "groupchat", `<body>hi</body><x xmlns="http://jabber.org/protocol/muc#user"/>`, ContentText, ClassImportant, nil},
	{"declined invitation", "", `<x xmlns="http://jabber.org/protocol/muc#user"><decline from="a@b"/></x>`, ContentNone, ClassPlain, nil},
	{"room's status", "groupchat", `<x xmlns="http://jabber.org/protocol/muc#user"><status code="104"/></x>`, ContentNone, ClassPlain, nil},
	{"file", "chat", `<file-sharing xmlns="urn:xmpp:sfs:0"/>`, ContentFile, ClassImportant, nil},
	{"file with a fallback body", "chat", `<file-sharing xmlns="urn:xmpp:sfs:0"/><body>https://a</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:sfs:0"/>`, ContentFile, ClassImportant, nil},
	{"link", "chat", `<x xmlns="jabber:x:oob"><url>https://a</url></x>`, ContentFile, ClassImportant, nil},
	{"link without a url", "chat", `<x xmlns="jabber:x:oob"><desc>a</desc><url xmlns="some:thing">https://a</url></x>`, ContentNone, ClassPlain, nil},
	{"link with a text", "chat", `<body>https://a</body><x xmlns="jabber:x:oob"><url>https://a</url></x>`, ContentText, ClassImportant, nil},
	{"link with a fallback body", "chat", `<body>https://a</body><x xmlns="jabber:x:oob"><url>https://a</url></x><fallback xmlns="urn:xmpp:fallback:0" for="jabber:x:oob"><body/></fallback>`, ContentFile, ClassImportant, nil},
	{"media", "chat", `<reference xmlns="urn:xmpp:reference:0" type="data"><media-sharing xmlns="urn:xmpp:sims:1"/></reference>`, ContentFile, ClassImportant, nil},
	{"reference to data without media", "chat", `<reference xmlns="urn:xmpp:reference:0" type="data" uri="https://a"/>`, ContentNone, ClassPlain, nil},
	{"call", "", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"><description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/><description xmlns="urn:xmpp:jingle:apps:rtp:1" media="video"/></propose>`,
		ContentCall, ClassUrgent,
		&Details{Call: &Call{ID: "c1", Media: []string{"audio", "video"}}}},
	{"call retracted", "", `<retract xmlns="urn:xmpp:jingle-message:0" id="c1"/>`, ContentCallEnd, ClassPlain, &Details{Call: &Call{ID: "c1", Action: CallRetract}}},
	{"call rejected", "", `<reject xmlns="urn:xmpp:jingle-message:0" id="c1"/>`, ContentCallEnd, ClassPlain, &Details{Call: &Call{ID: "c1", Action: CallReject}}},
	{"call finished", "", `<finish xmlns="urn:xmpp:jingle-message:0" id="c1"/>`, ContentCallEnd, ClassPlain, &Details{Call: &Call{ID: "c1", Action: CallFinish}}},
	{"call accepted", "", `<accept xmlns="urn:xmpp:jingle-message:0" id="c1"/>`, ContentCallEnd, ClassPlain, &Details{Call: &Call{ID: "c1", Action: CallAccept}}},
	{"call proceeds", "", `<proceed xmlns="urn:xmpp:jingle-message:0" id="c1"/>`, ContentCallEnd, ClassPlain, &Details{Call: &Call{ID: "c1", Action: CallProceed}}},
	{"call rings", "", `<ringing xmlns="urn:xmpp:jingle-message:0" id="c1"/>`, ContentNone, ClassPlain, nil},
	{"call of XEP-0482", "chat", `<invite xmlns="urn:xmpp:call-invites:0" video="true"><jingle sid="s1"/></invite>`, ContentCall, ClassUrgent, &Details{Call: &Call{ID: "m1", OtherIDs: []string{"s1"}, Media: []string{"audio", "video"}, Invite: true}}},
	{"call of XEP-0482 with an origin-id", "chat", `<origin-id xmlns="urn:xmpp:sid:0" id="o1"/><invite xmlns="urn:xmpp:call-invites:0" audio="0" video="1"/>`, ContentCall, ClassUrgent, &Details{Call: &Call{ID: "o1", Media: []string{"video"}, Invite: true}}},
	{"call of XEP-0482 without a picture", "chat", `<invite xmlns="urn:xmpp:call-invites:0" audio="true" video="false"/>`, ContentCall, ClassUrgent, &Details{Call: &Call{ID: "m1", Media: []string{"audio"}, Invite: true}}},
	{"call of XEP-0482 accepted", "chat", `<accept xmlns="urn:xmpp:call-invites:0" id="m0"><jingle sid="s1"/></accept>`, ContentCallEnd, ClassPlain, &Details{Call: &Call{ID: "m0", Action: CallAccept, Invite: true}}},
	{"call of XEP-0482 left", "chat", `<left xmlns="urn:xmpp:call-invites:0" id="m0"/>`, ContentCallEnd, ClassPlain, &Details{Call: &Call{ID: "m0", Action: CallFinish, Invite: true}}},
	{"a room invited to a call", "groupchat", `<invite xmlns="urn:xmpp:call-invites:0"><jingle sid="s1" jid="mixer@a/b"/></invite>`, ContentInvitation, ClassImportant, nil},
	{"a room's call retracted", "groupchat", `<retract xmlns="urn:xmpp:call-invites:0" id="r0"/>`, ContentRetraction, ClassPlain, &Details{Target: "r0"}},
	{"a room's call left by an occupant", "groupchat", `<left xmlns="urn:xmpp:call-invites:0" id="r0"/>`, ContentNone, ClassPlain, nil},
	{"elements of one call protocol in the other, with a body", "chat", `<invite xmlns="urn:xmpp:jingle-message:0" id="c1"/><finish xmlns="urn:xmpp:call-invites:0" id="c1"/><proceed xmlns="urn:xmpp:call-invites:0" id="c1"/><body>hi</body>`, ContentText, ClassImportant, nil},
	{"media of one call protocol in the other", "", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1" audio="false" video="true"><description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`, ContentCall, ClassUrgent, &Details{Call: &Call{ID: "c1", Media: []string{"audio"}}}},
	{"two invitations", "", `<x xmlns="http://jabber.org/protocol/muc#user"><invite from="a@b"/><status code="1"/></x>`, ContentInvitation, ClassImportant, &Details{Inviter: "a@b"}},
	{"elements of one call protocol in the other", "chat", `<propose xmlns="urn:xmpp:call-invites:0" id="c1"/><left xmlns="urn:xmpp:jingle-message:0" id="c1"/>`, ContentNone, ClassPlain, nil},
	{"unknown encryption", "chat", `<body>This is encrypted</body><encryption xmlns="urn:xmpp:eme:0" namespace="urn:xmpp:otr:0"/>`, ContentEncrypted, ClassImportant, nil},
	{"unknown encryption without a body", "chat", `<encryption xmlns="urn:xmpp:eme:0" namespace="urn:xmpp:mls:0"/>`, ContentNone, ClassPlain, nil},
	{"marked as OMEMO, without a payload", "chat", `<body>hi</body><encryption xmlns="urn:xmpp:eme:0" namespace="eu.siacs.conversations.axolotl"/>`, ContentText, ClassImportant, nil},
	{"key transport marked as encrypted", "chat", `<encrypted xmlns="urn:xmpp:omemo:2"><header/></encrypted><body>This is encrypted</body><encryption xmlns="urn:xmpp:eme:0" namespace="urn:xmpp:omemo:2"/>`, ContentKeyTransport, ClassPlain, nil},
	{"marker", "chat", `<displayed xmlns="urn:xmpp:chat-markers:0" id="m0"/>`, ContentDisplayed, ClassPlain, &Details{Target: "m0"}},
	{"marker, and a displayed state to publish", "chat", `<displayed xmlns="urn:xmpp:chat-markers:0" id="m0"/><displayed xmlns="urn:xmpp:mds:displayed:0"><stanza-id xmlns="urn:xmpp:sid:0" id="a0" by="c@d"/></displayed>`, ContentDisplayed, ClassPlain, &Details{Target: "a0"}},
	{"displayed state to publish, and a marker", "chat", `<displayed xmlns="urn:xmpp:mds:displayed:0"><stanza-id xmlns="urn:xmpp:sid:0" id="a0" by="c@d"/></displayed><displayed xmlns="urn:xmpp:chat-markers:0" id="m0"/>`, ContentDisplayed, ClassPlain, &Details{Target: "a0"}},
	{"receipt", "chat", `<received xmlns="urn:xmpp:receipts" id="m0"/>`, ContentReceipt, ClassPlain, nil},
	{"key transport", "chat", `<encrypted xmlns="urn:xmpp:omemo:2"><header/></encrypted>`, ContentKeyTransport, ClassPlain, nil},
	{"room's subject", "groupchat", `<subject>Verona</subject>`, ContentSubject, ClassPlain, nil},
	{"room's subject removed", "groupchat", `<subject/><body/>`, ContentSubject, ClassPlain, nil},
	{"a message with a subject in a room", "groupchat", `<subject>Verona</subject><body>hi</body>`, ContentText, ClassImportant, nil},
	{"subject outside of a room", "chat", `<subject>Verona</subject>`, ContentNone, ClassPlain, nil},
	{"headline", "headline", `<body>hi</body>`, ContentHeadline, ClassPlain, nil},
	{"reactions removed", "chat", `<reactions xmlns="urn:xmpp:reactions:0" id="m0"/>`, ContentReactionRemoval, ClassPlain, &Details{Target: "m0"}},
	{"call for attention", "headline", `<attention xmlns="urn:xmpp:attention:0"/>`, ContentAttention, ClassImportant, nil},
	{"call for attention with a text", "headline", `<attention xmlns="urn:xmpp:attention:0"/><body>hi</body>`, ContentText, ClassImportant, nil},
	{"delayed call for attention", "headline", `<attention xmlns="urn:xmpp:attention:0"/><delay xmlns="urn:xmpp:delay" from="example.net"/>`, ContentHeadline, ClassPlain, nil},
	{"call for attention delayed by the own server", "headline", `<attention xmlns="urn:xmpp:attention:0"/><delay xmlns="urn:xmpp:delay" from="example.com"/>`, ContentAttention, ClassImportant, nil},
	{"call for a room's attention", "groupchat", `<attention xmlns="urn:xmpp:attention:0"/>`, ContentAttention, ClassImportant, &Details{Mentions: []Mention{{Channel: true}}}},
	{"request to confirm a login", "", `<confirm xmlns="http://jabber.org/protocol/http-auth" id="k1"/>`, ContentConfirmation, ClassImportant, nil},
	{"request to confirm a login, with a text", "", `<body>Is it you?</body><confirm xmlns="http://jabber.org/protocol/http-auth" id="k1"/>`, ContentConfirmation, ClassImportant, nil},
	{"mention by a reference",
		"groupchat", `<body>hi juliet</body><reference xmlns="urn:xmpp:reference:0" type="mention" begin="3" end="9" uri="xmpp:juliet@example.com"/>`,
		ContentText, ClassImportant,
		&Details{Mentions: []Mention{{Reference: true, URI: "xmpp:juliet@example.com"}}}},
	{"mentions",
		"groupchat", `<body>hi</body><mention xmlns="urn:xmpp:mentions:0" occupantid="o1"><noping/></mention><mention xmlns="urn:xmpp:mentions:0" mentions="urn:xmpp:mentions:0#channel"><active/></mention><mention xmlns="urn:xmpp:mentions:0"/>`,
		ContentText, ClassImportant, &Details{
			Mentions: []Mention{{OccupantID: "o1", NoPing: true}, {Channel: true, Active: true}},
		}},
	{"reply", "chat", "<body>&gt; ho\nhi</body><reply xmlns=\"urn:xmpp:reply:0\" to=\"juliet@example.com/b\" id=\"m0\"/>", ContentText, ClassImportant, &Details{Reply: ReplyTo{To: "juliet@example.com/b", ID: "m0"}}},
	{"room's ids", "groupchat", `<body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.net" id="r1"/><occupant-id xmlns="urn:xmpp:occupant-id:0" id="o1"/>`, ContentText, ClassImportant, &Details{RoomID: "r1", OccupantID: "o1"}},
	{"id of another room", "groupchat", `<body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="mantua@rooms.example.net" id="r1"/>`, ContentText, ClassImportant, nil},
	{"retraction in another namespace", "chat", `<retract xmlns="some:thing" id="m0"/><body>hi</body>`, ContentText, ClassImportant, nil},
	{"other element of the retraction namespace", "chat", `<finish xmlns="urn:xmpp:message-retract:1" id="m0"/><body>hi</body>`, ContentText, ClassImportant, nil},
	{"other element of the retraction namespace, fastened", "chat", `<apply-to xmlns="urn:xmpp:fasten:0" id="m0"><external xmlns="urn:xmpp:message-retract:0"/></apply-to><body>hi</body>`, ContentText, ClassImportant, nil},
	{"retraction in another namespace, fastened", "chat", `<apply-to xmlns="urn:xmpp:fasten:0" id="m0"><retract xmlns="some:thing"/></apply-to><body>hi</body>`, ContentText, ClassImportant, nil},
	{"other element of the moderation namespace, fastened", "groupchat", `<apply-to xmlns="urn:xmpp:fasten:0" id="r0"><reason xmlns="urn:xmpp:message-moderate:0"/></apply-to><body>hi</body>`, ContentText, ClassImportant, nil},
	{"moderation in another namespace, fastened", "groupchat", `<apply-to xmlns="urn:xmpp:fasten:0" id="r0"><moderated xmlns="some:thing"/></apply-to><body>hi</body>`, ContentText, ClassImportant, nil},
	{"moderated in another namespace", "groupchat", `<retract xmlns="urn:xmpp:message-retract:1" id="r0"><moderated xmlns="some:thing"/></retract>`, ContentRetraction, ClassPlain, &Details{Target: "r0"}},
	{"retraction with another element of the moderation namespace", "groupchat", `<retract xmlns="urn:xmpp:message-retract:1" id="r0"><reason xmlns="urn:xmpp:message-moderate:1"/></retract>`, ContentRetraction, ClassPlain, &Details{Target: "r0"}},
	{"a moderator's correction", "groupchat", `<replace xmlns="urn:xmpp:message-correct:0" id="m0"><moderated xmlns="urn:xmpp:message-moderate:1"/></replace>`, ContentCorrection, ClassPlain, &Details{Target: "m0"}},
	{"invitation of another namespace", "", `<x xmlns="http://jabber.org/protocol/muc#user"><invite xmlns="some:thing"/></x>`, ContentNone, ClassPlain, nil},
	{"PGP, and openpgp of another namespace", "chat", `<x xmlns="jabber:x:encrypted"/><openpgp xmlns="some:thing"/>`, ContentEncrypted, ClassImportant, nil},
	{"encrypted once with and once without content", "chat", `<encrypted xmlns="urn:xmpp:omemo:2"><payload/><header/></encrypted><encrypted xmlns="urn:xmpp:omemo:1"><header/></encrypted><store xmlns="urn:xmpp:hints"/>`, ContentEncrypted, ClassImportant, nil},
	{"file, and elements that are not files", "chat", `<file-sharing xmlns="urn:xmpp:sfs:0"/><file-sharing xmlns="some:thing"/><reference xmlns="urn:xmpp:reference:0" type="data"><x/></reference>`, ContentFile, ClassImportant, nil},
	{"media in another namespace", "chat", `<reference xmlns="urn:xmpp:reference:0" type="data"><media-sharing xmlns="some:thing"/></reference>`, ContentNone, ClassPlain, nil},
	{"other element of the media namespace", "chat", `<reference xmlns="urn:xmpp:reference:0" type="data"><thumbnail xmlns="urn:xmpp:sims:1"/></reference>`, ContentNone, ClassPlain, nil},
	{"fallback body, also for an unknown element", "chat", `<body>👋</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reactions:0"/><fallback xmlns="urn:xmpp:fallback:0" for="some:thing"/>`, ContentNone, ClassPlain, nil},
	{"invitation without an inviter, and a decline", "", `<x xmlns="http://jabber.org/protocol/muc#user"><invite to="a@b"/><decline from="a@b"/></x><propose xmlns="some:thing"/>`, ContentInvitation, ClassImportant, nil},
	{"invite element inside a call", "", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"><invite from="a@b"/></propose>`, ContentCall, ClassUrgent, &Details{Call: &Call{ID: "c1"}}},
	{"fallback for a known and an unknown element", "chat", `<body>👋</body><reactions xmlns="urn:xmpp:reactions:0" id="m0"><reaction>👋</reaction></reactions><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reactions:0"/><fallback xmlns="urn:xmpp:fallback:0" for="some:thing"/>`, ContentReaction, ClassPlain, &Details{Target: "m0"}},
	{"displayed state to publish", "chat", `<displayed xmlns="urn:xmpp:mds:displayed:0"><stanza-id xmlns="urn:xmpp:sid:0" id="a0" by="c@d"/></displayed>`, ContentDisplayed, ClassPlain, &Details{Target: "a0"}},
	{"displayed state without a stanza-id", "chat", `<displayed xmlns="urn:xmpp:mds:displayed:0"><x id="a0"/></displayed>`, ContentDisplayed, ClassPlain, nil},
	{"two calls, the second is used",
		"", `<propose xmlns="urn:xmpp:jingle-message:0" id="c0"><description xmlns="urn:xmpp:jingle:apps:rtp:1" media="video"/></propose><propose xmlns="urn:xmpp:jingle-message:0" id="c1"><description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`,
		ContentCall, ClassUrgent, &Details{Call: &Call{ID: "c1", Media: []string{"audio"}}}},
	{"call without a valid description",
		"", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"><stanza-id xmlns="urn:xmpp:sid:0" id="a0" by="c@d"/><x media="audio"/><description xmlns="urn:xmpp:jingle:apps:rtp:1" title="video"/></propose>`,
		ContentCall, ClassUrgent, &Details{Call: &Call{ID: "c1"}}},
	{"call with a description elsewhere",
		"", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/><fallback xmlns="urn:xmpp:fallback:0" for="some:thing"><description media="audio"/></fallback>`,
		ContentCall, ClassUrgent, &Details{Call: &Call{ID: "c1"}}},
	{"mention with active and noping", "groupchat", `<body>hi</body><mention xmlns="urn:xmpp:mentions:0" occupantid="o1"><active/><noping/><x/></mention>`, ContentText, ClassImportant, &Details{Mentions: []Mention{{OccupantID: "o1", Active: true, NoPing: true}}}},
	{"mention with unknown elements", "groupchat", `<body>hi</body><mention xmlns="urn:xmpp:mentions:0" occupantid="o1"><active xmlns="some:thing"/><noping xmlns="some:thing"/></mention>`, ContentText, ClassImportant, &Details{Mentions: []Mention{{OccupantID: "o1"}}}},
	{"key transport and unknown encryption", "chat", `<encrypted xmlns="urn:xmpp:omemo:2"><header/></encrypted><body>This is encrypted</body><encryption xmlns="urn:xmpp:eme:0" namespace="urn:xmpp:otr:0"/>`, ContentKeyTransport, ClassPlain, nil},
	{"call of an occupant", "chat", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/><x xmlns="http://jabber.org/protocol/muc#user"/>`, ContentCall, ClassUrgent, &Details{Private: true, Call: &Call{ID: "c1"}}},
	{"invitation by an occupant", "chat", `<x xmlns="jabber:x:conference" jid="padua@rooms.example.net"/><x xmlns="http://jabber.org/protocol/muc#user"/>`, ContentInvitation, ClassImportant, &Details{Private: true, Room: "padua@rooms.example.net"}},
	{"group call of Dino, in both formats",
		"chat", `<invite xmlns="urn:xmpp:call-invites:0" id="c1" video="false" multi="true"><muji xmlns="urn:xmpp:jingle:muji:0" room="a@b"/></invite><propose xmlns="urn:xmpp:call-message:1" id="c1" video="true"/>`,
		ContentCall, ClassUrgent, &Details{
			Call: &Call{ID: "m1", OtherIDs: []string{"c1"}, Media: []string{"audio"}, Invite: true},
		}},
	{"group call of an older Dino", "chat", `<propose xmlns="urn:xmpp:call-message:1" id="c1" video="true"/>`, ContentCall, ClassUrgent, &Details{Call: &Call{ID: "m1", OtherIDs: []string{"c1"}, Media: []string{"audio", "video"}, Invite: true}}},
	{"end of a group call of an older Dino", "chat", `<finish xmlns="urn:xmpp:call-message:1" id="c1"/>`, ContentCallEnd, ClassPlain, &Details{Call: &Call{ID: "c1", Action: CallFinish, Invite: true}}},
	{"call in both protocols, Jingle is used", "chat", `<invite xmlns="urn:xmpp:call-invites:0" id="c1"/><propose xmlns="urn:xmpp:jingle-message:0" id="c2"/>`, ContentCall, ClassUrgent, &Details{Call: &Call{ID: "c2"}}},
	{"a room invited to a call with an ID", "groupchat", `<invite xmlns="urn:xmpp:call-invites:0" id="c1"/>`, ContentInvitation, ClassImportant, &Details{Call: &Call{ID: "m1", OtherIDs: []string{"c1"}, Media: []string{"audio"}, Invite: true}}},
	{"file proposed", "", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"><description xmlns="urn:xmpp:jingle:apps:file-transfer:5"/></propose>`, ContentFile, ClassImportant, nil},
	{"call proposed with a file",
		"", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"><description xmlns="urn:xmpp:jingle:apps:file-transfer:5"/><description xmlns="urn:xmpp:jingle:apps:rtp:1" media="audio"/></propose>`,
		ContentCall, ClassUrgent, &Details{Call: &Call{ID: "c1", Media: []string{"audio"}}}},
	{"made a member of a room", "", `<x xmlns="http://jabber.org/protocol/muc#user"><item affiliation="member"/><status code="101"/></x>`, ContentInvitation, ClassImportant, nil},
	{"removed from a room", "", `<x xmlns="http://jabber.org/protocol/muc#user"><item affiliation="none"/><status code="101"/></x>`, ContentStanding, ClassPlain, nil},
	{"unchanged member of a room", "groupchat", `<x xmlns="http://jabber.org/protocol/muc#user"><item affiliation="member"/><status code="104"/></x>`, ContentNone, ClassPlain, nil},
	{"made a member of a MUC Light", "groupchat", `<x xmlns="urn:xmpp:muclight:0#affiliations"><version>b</version><user affiliation="member">Juliet@example.com</user></x><body/>`, ContentInvitation, ClassImportant, nil},
	{"created a MUC Light", "groupchat", `<x xmlns="urn:xmpp:muclight:0#affiliations"><version>b</version><user affiliation="owner">juliet@example.com</user></x><body/>`, ContentNone, ClassPlain, nil},
	{"owner of a MUC Light made a member", "groupchat", `<x xmlns="urn:xmpp:muclight:0#affiliations"><prev-version>a</prev-version><version>b</version><user affiliation="member">juliet@example.com</user></x><body/>`, ContentNone, ClassPlain, nil},
	{"somebody else made a member of a MUC Light", "groupchat", `<x xmlns="urn:xmpp:muclight:0#affiliations"><version>b</version><user affiliation="member">romeo@example.com</user></x><body/>`, ContentNone, ClassPlain, nil},
	{"removed from a MUC Light", "groupchat", `<x xmlns="urn:xmpp:muclight:0#affiliations"><user affiliation="none">juliet@example.com</user></x><body/>`, ContentStanding, ClassPlain, nil},
	{"id in a chat", "chat", `<body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.net" id="r1"/>`, ContentText, ClassImportant, nil},
}

// TestContent checks that both readers give the same result for a message, and
// that it is in the table of classes.
func TestContent(t *testing.T) {
	for _, m := range meanings {
		text := fmt.Sprintf(`<message from="verona@rooms.example.net/romeo" to="juliet@example.com" id="m1" type=%q>%s</message>`,
			m.typ, m.inside)
		st, err := ParseStanza("x", []byte(text))
		require.NoError(t, err, m.name)
		assert.Equal(t, m.content, st.Content, m.name)
		assert.Equal(t, m.class, st.Class, m.name)
		assert.Equal(t, m.details, st.Details, m.name)
		assert.Equal(t, "m1", st.MessageID, m.name)
		other, err := ReadStanza("x", xml.NewDecoder(strings.NewReader(text)))
		require.NoError(t, err, m.name)
		assert.Equal(t, st, other, m.name)
	}
}

// TestStanzaNoStoreAndHistory checks fields of a Stanza that do not depend on
// the meaning of its text.
func TestStanzaNoStoreAndHistory(t *testing.T) {
	const room, delay = "verona@rooms.example.net", `<delay xmlns="urn:xmpp:delay" stamp="2026-01-01T00:00:00Z" from="%s"/>`
	for _, c := range []struct {
		name, typ, inside string
		noStore, history  bool
	}{
		{"plain", "chat", ``, false, false},
		{"no-store", "chat", `<no-store xmlns="urn:xmpp:hints"/>`, true, false},
		{"no-store twice", "chat", `<no-store xmlns="urn:xmpp:hints"/><no-store xmlns="hints"/>`, true, false},
		{"no-store of another namespace", "chat", `<no-store xmlns="hints"/>`, false, false},
		{"no-store in an error", "error", `<no-store xmlns="urn:xmpp:hints"/>`, false, false},
		{"no-permanent-store", "chat", `<no-permanent-store xmlns="urn:xmpp:hints"/>`, false, false},
		{"history", "groupchat", fmt.Sprintf(delay, room), false, true},
		{"history delayed twice", "groupchat", fmt.Sprintf(delay+delay+delay, "a.example", room, "b.example"), false, true},
		{"delayed by another", "groupchat", fmt.Sprintf(delay, "example.com"), false, false},
		{"delayed by another, with the room in for", "groupchat", `<delay xmlns="urn:xmpp:delay" stamp="2026-01-01T00:00:00Z" for="` + room + `" from="example.com"/>`, false, false},
		{"delayed by nobody", "groupchat", `<delay xmlns="urn:xmpp:delay" stamp="2026-01-01T00:00:00Z"/>`, false, false},
		{"private message, delayed", "chat", fmt.Sprintf(delay, room), false, false},
		{"result of another namespace", "", `<result xmlns="some:thing" id="a1"/>`, false, false},
		{"forged result", "", `<result xmlns="urn:xmpp:mam:2" id="a1"><forwarded xmlns="urn:xmpp:forward:0"><message xmlns="jabber:client"><body>hi</body></message></forwarded></result>`, false, false},
	} {
		text := fmt.Sprintf(
			`<message from="%s/romeo" to="juliet@example.com" type=%q><body>hi</body>%s</message>`,
			room, c.typ, c.inside)
		st, err := ParseStanza("x", []byte(text))
		require.NoError(t, err, c.name)
		assert.Equal(t, c.noStore, st.NoStore, c.name)
		assert.Equal(t, c.history, st.History, c.name)
		other, err := ReadStanza("x", xml.NewDecoder(strings.NewReader(text)))
		require.NoError(t, err, c.name)
		assert.Equal(t, st, other, c.name)
	}
}

// TestReplyText checks that the text of a reply does not include the quotation
// for clients without support for replies.
func TestReplyText(t *testing.T) {
	const quote = `<fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reply:0">`
	const next = `</fallback>` + quote // only the first four quotations count
	other := func(ranges string) string {
		return strings.Replace(next, "reply", "sfs", 1) + ranges + next
	}
	for _, c := range []struct{ body, ranges, want string }{
		{"&gt; hö\nhi", `<body start="0" end="5"/>`, "hi"},
		{"&gt; hö\nhi", ``, "> hö\nhi"},
		{"&gt; hö\nhi", `<body start="5"/>`, "> hö\nhi"},
		{"&gt; hö\nhi", `<body start="x" end="5"/>`, "> hö\nhi"},
		{"&gt; hö\nhi", `<body start="2" end="99999999999999999999"/>`, "> hö\nhi"},
		{"&gt; hö\nhi", `<body start="2" end="99999"/>`, "> "},
		{"&gt; hi", `<body start="0" x="1" end="2" y="9"/>`, "hi"},
		{"&gt; hi", `<body end="2"/><subject start="1"/>`, "hi"},
		{"&gt; hi", `<body end="2"/><subject end="9"/>`, "hi"},
		{"&gt; hi", `<subject start="0" end="2"/>`, "> hi"},
		{"&gt; hi", other(`<body start="3" end="4"/>`) + `<body end="2"/>`, "hi"},
		{"&gt; hi", other(`<body start="0" end="2"/>`), "> hi"},
		{"abcdef", strings.Repeat(`<body start="0" end="1"/>`+next, 3) + `<body start="1" end="2"/>` + next + `<body start="2" end="3"/>`, "cdef"},
	} {
		text := `<message><body>` + c.body + `</body><reply xmlns="urn:xmpp:reply:0" id="m0"/>` +
			quote + c.ranges + `</fallback></message>`
		st, err := ParseStanza("x", []byte(text))
		require.NoError(t, err)
		assert.Equal(t, c.want, st.Body, c.ranges)
		assert.Equal(t, ContentText, st.Content)
		other, err := ReadStanza("x", xml.NewDecoder(strings.NewReader(text)))
		require.NoError(t, err)
		assert.Equal(t, st, other)
	}
}

// TestContentOfCarbons checks that a sent carbon copy counts as an action of
// the user on another device, and that a stranger's copy has no effect.
func TestContentOfCarbons(t *testing.T) {
	carbon := func(from, direction, inner string) Stanza {
		text := `<message xmlns="jabber:client" from="` + from +
			`" to="juliet@example.com/a" id="outer"><` + direction +
			` xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">` +
			`<message xmlns="jabber:client" from="juliet@example.com/b" to="romeo@example.net" id="inner">` +
			inner + `</message></forwarded></` + direction + `></message>`
		st, err := ParseStanza("x", []byte(text))
		require.NoError(t, err)
		other, err := ReadStanza("x", xml.NewDecoder(strings.NewReader(text)))
		require.NoError(t, err)
		assert.Equal(t, st, other)
		return st
	}
	const own, stranger = "juliet@example.com", "tybalt@example.net"
	st := carbon(own, "sent", `<body>hi</body>`)
	assert.Equal(t, ContentSent, st.Content)
	assert.Equal(t, "inner", st.MessageID)
	assert.Equal(t, "romeo@example.net", st.Chat(own))
	st = carbon(own, "sent", `<proceed xmlns="urn:xmpp:jingle-message:0" id="c1"/>`)
	assert.Equal(t, ContentCallEnd, st.Content)
	assert.Equal(t, CallProceed, st.Details.Call.Action)
	st = carbon(stranger, "sent", `<proceed xmlns="urn:xmpp:jingle-message:0" id="c1"/>`)
	assert.Equal(t, ContentNone, st.Content)
	assert.Nil(t, st.Details)
	st = carbon(stranger, "received", `<retract xmlns="urn:xmpp:message-retract:1" id="m0"/>`)
	assert.Equal(t, ContentNone, st.Content)
	assert.Equal(t, "outer", st.MessageID)
	assert.Nil(t, st.Details)
}

// TestDetailsAreBounded checks that identifiers from strangers are limited in
// length.
func TestDetailsAreBounded(t *testing.T) {
	long := strings.Repeat("a", 257)
	text := `<message id="` + long + `" type="groupchat" from="a@b/c"><body>hi</body><replace xmlns="urn:xmpp:message-correct:0" id="` +
		long + `"/><reply xmlns="urn:xmpp:reply:0" to="` + long + `" id="` + long + `"/>` +
		`<occupant-id xmlns="urn:xmpp:occupant-id:0" id="` + long +
		`"/><stanza-id xmlns="urn:xmpp:sid:0" by="a@b" id="` + long + `"/>` +
		strings.Repeat(`<mention xmlns="urn:xmpp:mentions:0" jid="`+long+`"/>`, 10) + `</message>`
	st, err := ParseStanza("x", []byte(text))
	require.NoError(t, err)
	assert.Empty(t, st.MessageID)
	assert.Nil(t, st.Details)

	st, err = ParseStanza("x",
		[]byte(`<message><body>hi</body>`+
			strings.Repeat(`<mention xmlns="urn:xmpp:mentions:0" jid="a.example"/>`, 1000)+
			`</message>`))
	require.NoError(t, err)
	assert.Len(t, st.Details.Mentions, 32)
	st, err = ParseStanza("x",
		[]byte(`<message><propose xmlns="urn:xmpp:jingle-message:0" id="`+long+`">`+
			strings.Repeat(`<description media="audio"/>`, 5)+`<description media="`+long+
			`"/></propose></message>`))
	require.NoError(t, err)
	assert.Equal(t, &Call{Media: []string{"audio"}}, st.Details.Call)
}

func TestContentTokens(t *testing.T) {
	all := func(n int, of func(i int) (encoding.TextMarshaler, encoding.TextUnmarshaler)) {
		seen := map[string]bool{}
		for i := range n {
			v, back := of(i)
			text, err := v.MarshalText()
			require.NoError(t, err)
			require.NoError(t, back.UnmarshalText(text))
			assert.False(t, seen[string(text)] || strings.Contains(string(text), "("),
				"%s is not a token, or two values have it", text)
			seen[string(text)] = true
		}
		_, back := of(0)
		assert.Error(t, back.UnmarshalText([]byte("nonsense")))
	}
	all(int(ContentError)+1, func(i int) (encoding.TextMarshaler, encoding.TextUnmarshaler) {
		return Content(i), new(Content)
	})
	all(int(MessageError)+1, func(i int) (encoding.TextMarshaler, encoding.TextUnmarshaler) {
		return MessageType(i), new(MessageType)
	})
	all(int(CallProceed)+1, func(i int) (encoding.TextMarshaler, encoding.TextUnmarshaler) {
		return CallAction(i), new(CallAction)
	})
}

// TestForwardedByRoom checks messages that a room forwards, in an event
// (MUC/Sub) or because they mention the user (XEP-0452). The inner message must
// count. If somebody else claims to forward a room's message, it must have no
// effect.
func TestForwardedByRoom(t *testing.T) {
	const (
		inner = `<message xmlns="jabber:client" from="verona@rooms.example.net/romeo" to="x@y" type="groupchat" id="g1"><body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.net" id="r1"/></message>`
		event = `<event xmlns="http://jabber.org/protocol/pubsub#event"><items node="urn:xmpp:mucsub:nodes:messages"><item id="18">` +
			inner + `</item></items></event>`
		// Like Prosody, this inherits the namespace of the message from the
		// outer element.
		forward = `<mentions xmlns="urn:xmpp:mmn:0"><forwarded xmlns="urn:xmpp:forward:0"><delay xmlns="urn:xmpp:delay" from="verona@rooms.example.net"/>` +
			`<message from="verona@rooms.example.net/romeo" to="x@y" type="groupchat" id="g1"><body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" by="verona@rooms.example.net" id="r1"/></message></forwarded></mentions>`
	)
	room := Stanza{
		ID: "x", From: "verona@rooms.example.net/romeo", To: juliet, Body: "hi", MessageID: "g1",
		Class: ClassImportant, Type: MessageGroupchat, Content: ContentText,
		Archived: true, Details: &Details{RoomID: "r1"},
	}
	mentioned := room
	mentioned.Details = &Details{RoomID: "r1", Mentions: []Mention{{JID: juliet}}}
	nothing := func(from string) Stanza {
		return Stanza{ID: "x", From: from, To: juliet, MessageID: "e1", Archived: true, NoContent: true}
	}
	published := func(from string) Stanza {
		st := nothing(from)
		st.Content = ContentEvent
		st.NoContent = false
		return st
	}
	for _, c := range []struct {
		name, from, inside string
		want               Stanza
	}{
		{"event", "verona@rooms.example.net", event, room},
		{"mention", "verona@rooms.example.net", forward, mentioned},
		{"event by somebody else", "tybalt@example.net", event, published("tybalt@example.net")},
		{"mention by somebody else", "tybalt@example.net", forward, nothing("tybalt@example.net")},
		{"event of another node", "verona@rooms.example.net", strings.Replace(event, "nodes:messages", "nodes:presence", 1), published("verona@rooms.example.net")},
		{"event without a node", "verona@rooms.example.net", strings.Replace(event, ` node="urn:xmpp:mucsub:nodes:messages"`, "", 1), published("verona@rooms.example.net")},
		{"mention in another namespace", "verona@rooms.example.net", strings.Replace(forward, "mmn:0", "mmn:1", 1), nothing("verona@rooms.example.net")},
		{"forwarded in another namespace", "verona@rooms.example.net", strings.Replace(forward, "forward:0", "forward:1", 1), nothing("verona@rooms.example.net")},
		{"two messages", "verona@rooms.example.net", strings.Replace(event, `</item>`, `</item><item>`+strings.Replace(inner, "hi", "ho", 1)+`</item>`, 1) + forward, room},
	} {
		text := `<message from="` + c.from + `" to="juliet@example.com" id="e1">` + c.inside +
			`<stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="x"/></message>`
		st, err := ParseStanza("x", []byte(text))
		require.NoError(t, err, c.name)
		assert.Equal(t, c.want, st, c.name)
		other, err := ReadStanza("x", xml.NewDecoder(strings.NewReader(text)))
		require.NoError(t, err, c.name)
		assert.Equal(t, st, other, c.name)
	}
}

// TestJingle checks that a Jingle request for a call counts as a call, and one
// for a file does not.
func TestJingle(t *testing.T) {
	const rtp, file = "urn:xmpp:jingle:apps:rtp:1", "urn:xmpp:jingle:apps:file-transfer:5"
	call := func(action CallAction, media ...string) *Details {
		return &Details{Call: &Call{ID: "c1", Action: action, Media: media}}
	}
	for _, c := range []struct {
		typ, action, apps string
		content           Content
		details           *Details
	}{
		{"set", "session-initiate", `<description xmlns="` + rtp + `" media="audio"/>`, ContentCall, call(CallPropose, "audio")},
		{"set", "session-initiate", `<description xmlns="` + rtp + `" media="audio"/></content><content><description media="video" xmlns="` + rtp + `"><payload-type id="1" media="x"/></description>`, ContentCall, call(CallPropose, "audio", "video")},
		{"set", "session-initiate", `<description xmlns="` + file + `"/>`, ContentFile, nil},
		{"set", "session-initiate", `<description xmlns="some:thing"/>`, ContentNone, nil},
		{"set", "session-initiate", `<x><description xmlns="` + rtp + `"/></x>`, ContentNone, nil},
		{"set", "session-terminate", ``, ContentCallEnd, call(CallFinish)},
		{"set", "session-info", `<description xmlns="` + rtp + `"/>`, ContentNone, nil},
		{"error", "session-initiate", `<description xmlns="` + rtp + `"/>`, ContentRoutine, nil},
		{"result", "session-terminate", ``, ContentRoutine, nil},
	} {
		text := `<iq from="romeo@example.net/orchard" to="juliet@example.com/balcony" id="i1" type="` +
			c.typ + `"><jingle xmlns="urn:xmpp:jingle:1" sid="c1" action="` + c.action +
			`"><content>` + c.apps + `</content></jingle></iq>`
		st, err := ParseStanza("x", []byte(text))
		require.NoError(t, err, text)
		assert.Equal(t, Stanza{
			ID: "x", From: "romeo@example.net/orchard", To: "juliet@example.com/balcony",
			MessageID: "i1", Kind: KindIQ, Content: c.content, Class: c.content.Class(),
			Details: c.details,
		}, st, text)
		other, err := ReadStanza("x", xml.NewDecoder(strings.NewReader(text)))
		require.NoError(t, err, text)
		assert.Equal(t, st, other, text)
	}
}

// These tests use stanzas that a host builds itself, without ParseStanza.

// TestCarriedStaysPrivate checks that the stanza in a notification still says
// that it is a private message in a room.
func TestCarriedStaysPrivate(t *testing.T) {
	match := wishes.Match{Profile: wishes.MatchImportant, Send: new(wishes.WebPush)}
	w := &wishes.Wishes{Push2: &wishes.Push2{Matches: []wishes.Match{match}}}
	a := inside.NewAccount(juliet, nil, []Registration{{Account: juliet, Key: phone, Wishes: w}})
	st := message("m1")
	st.From = "verona@rooms.example.net/romeo"
	st.Details = &Details{Private: true}
	a.Handle(Offline{Account: juliet, Stanza: st}, Facts{Now: newYear}, nil)

	n, ok := a.Begin(phone, newYear, nil)
	require.True(t, ok)
	require.Len(t, n.Carried, 1)
	assert.Equal(t, &Details{Private: true}, n.Carried[0].Stanza.Details)
}

// TestOwnMessageWithoutBodyIsActivity checks that an important message of the
// user makes its session active, even if the host does not pass on the text.
// The notifications of the other devices then wait for Policy.Grace.
func TestOwnMessageWithoutBodyIsActivity(t *testing.T) {
	for class, waits := range map[Class]bool{ClassImportant: true, ClassPlain: false} {
		policy := &Policy{Grace: time.Minute}
		a := inside.NewAccount(juliet, policy, []Registration{{Account: juliet, Key: phone}})
		f := Facts{Now: newYear}
		laptop := juliet + "/laptop"
		a.Handle(SessionOpen{Session: SessionID{Account: juliet, ID: "s1"}, JID: laptop}, f, nil)
		own := Stanza{ID: "m1", From: laptop, To: "nurse@example.net", Class: class}
		a.Handle(ArchiveAdded{Account: juliet, Stanza: own}, f, nil)
		a.Handle(ArchiveAdded{Account: juliet, Stanza: message("m2")}, f, nil)

		_, sent := a.Begin(phone, newYear, nil)
		assert.Equal(t, waits, !sent, "after an own message of class %v", class)
	}
}

// TestReactionInRoomNeedsPublicMessage checks that a public reaction alerts
// only if the user's message was public too.
func TestReactionInRoomNeedsPublicMessage(t *testing.T) {
	const room = "verona@rooms.example.net"
	for typ, alerts := range map[MessageType]bool{MessageGroupchat: true, MessageChat: false} {
		policy := &Policy{AlertReactions: true}
		a := inside.NewAccount(juliet, policy, []Registration{{Account: juliet, Key: phone}})
		own := message("m1")
		own.From = room + "/capulet"
		own.Kind = KindMessage
		own.Type = typ
		own.Details = &Details{RoomID: "r1", Sender: juliet}
		a.Handle(Offline{Account: juliet, Stanza: own}, Facts{Now: newYear}, nil)

		reaction := Stanza{
			ID: "m2", From: room + "/romeo", To: juliet, Kind: KindMessage,
			Type: MessageGroupchat, Content: ContentReaction, Details: &Details{Target: "r1"},
		}
		var d Decision
		a.Handle(Offline{Account: juliet, Stanza: reaction}, Facts{Now: newYear}, &d)
		require.Len(t, d.Verdicts, 1)
		assert.Equal(t, alerts, d.Verdicts[0].Notify, "after a message of type %v", typ)
	}
}

// TestQueueWithUnpreparedAddresses checks that the addresses in a session's
// queue are prepared, and that the host's slice is not modified for that.
func TestQueueWithUnpreparedAddresses(t *testing.T) {
	a := inside.NewAccount(juliet, &Policy{IncludeSender: true}, nil)
	f := Facts{Now: newYear}
	s := SessionID{Account: juliet, ID: "s1"}
	a.Handle(SessionOpen{Session: s}, f, nil)
	a.Handle(PushEnable{Session: s, Key: phone}, f, nil)
	queue := []Stanza{message("m1"), message("m2")}
	queue[1].From = "Nurse@Example.NET/kitchen"
	before := slices.Clone(queue)
	a.Handle(HibernationStart{Session: s, Stanzas: queue}, f, nil)
	assert.Equal(t, before, queue)

	n, ok := a.Begin(phone, newYear, nil)
	require.True(t, ok)
	assert.Equal(t, "nurse@example.net/kitchen", n.Sender)
}

// TestChatWithoutSender checks that a message without a sender counts as the
// user's own, unless it is a message of a room.
func TestChatWithoutSender(t *testing.T) {
	own := Stanza{To: "romeo@example.net/orchard", Type: MessageChat}
	assert.Equal(t, "romeo@example.net", own.Chat(juliet))
	ofRoom := Stanza{To: juliet + "/balcony", Type: MessageGroupchat}
	assert.Empty(t, ofRoom.Chat(juliet))
}

// TestFirstOfEqualSettingsApplies gives a chat two settings for all clients.
func TestFirstOfEqualSettingsApplies(t *testing.T) {
	info := ChatInfo{Settings: []wishes.ChatSetting{
		{Notify: wishes.NotifyOnMention},
		{Notify: wishes.NotifyNever},
	}}
	when, ok := info.When("client/phone")
	assert.True(t, ok)
	assert.Equal(t, wishes.NotifyOnMention, when)
}

// TestAsksAfterSignOfReading uses a queue with some stanza and then a chat
// state. The chat state can only wake the device if the first stanza may show
// that the user has read something. Otherwise the host is not asked about it.
func TestAsksAfterSignOfReading(t *testing.T) {
	const occupant = "verona@rooms.example.net/capulet"
	marker := func(from string, d Details) Stanza {
		return Stanza{ID: "m1", From: from, To: juliet, Content: ContentDisplayed, Details: &d}
	}
	old := marker(occupant, Details{Private: true, Target: "g1"})
	old.History = true
	state := Stanza{ID: "m2", From: "nurse@example.net/kitchen", To: juliet, NoContent: true}
	for name, c := range map[string]struct {
		first Stanza
		asks  bool
	}{
		"own marker":        {marker(juliet+"/laptop", Details{Target: "g1"}), true},
		"private marker":    {marker(occupant, Details{Private: true, Target: "g1"}), true},
		"without a target":  {marker(occupant, Details{Private: true}), false},
		"from the history":  {old, false},
		"from a contact":    {marker("romeo@example.net/orchard", Details{Target: "g1"}), false},
		"a similar address": {marker(juliet+".example.net", Details{Target: "g1"}), false},
	} {
		a := inside.NewAccount(juliet, nil, nil)
		f := Facts{Now: newYear}
		s := SessionID{Account: juliet, ID: "s1"}
		a.Handle(SessionOpen{Session: s}, f, nil)
		a.Handle(PushEnable{Session: s, Key: phone}, f, nil)
		questions := a.Asks(HibernationStart{Session: s, Stanzas: []Stanza{c.first, state}}, f)
		asked := slices.ContainsFunc(questions, func(q ChatQuestion) bool {
			return q.Chat == "nurse@example.net"
		})
		assert.Equal(t, c.asks, asked, name)
	}
}

// TestCarbonContent checks the class and content of carbon copies. If the
// account's own server has sent the copy, those of the inner message count.
// Otherwise those of the outer message count.
func TestCarbonContent(t *testing.T) {
	carbon := func(attrs, inside, beside string) Stanza {
		st, err := ParseStanza("1",
			[]byte(`<message `+attrs+
				`><received xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">`+
				`<message xmlns="jabber:client" from="romeo@example.net/x" to="juliet@example.com">`+
				inside+`</message></forwarded></received>`+beside+`</message>`))
		require.NoError(t, err)
		return st
	}
	const body, seen = `<body>hi</body>`, `<displayed xmlns="urn:xmpp:chat-markers:0" id="m1"/><body>seen</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:chat-markers:0"/>`
	own := `from="juliet@example.com" to="juliet@example.com/phone"`
	for _, c := range []struct {
		attrs, inside string
		content       Content
		class         Class
	}{
		{own, body, ContentText, ClassImportant},
		{own, seen, ContentDisplayed, ClassPlain},
		{`to="juliet@example.com/phone"`, body, ContentText, ClassImportant},
		{`from="juliet@example.com"`, body, ContentText, ClassImportant},
		{`from="mallory@example.org/x" to="juliet@example.com"`, body, ContentNone, ClassPlain},
		{`from="mallory@example.org/x"`, body, ContentNone, ClassPlain},
		{`from="mallory@example.org"`, body, ContentNone, ClassPlain},
		{`from="example.com" to="juliet@example.com/phone"`, body, ContentNone, ClassPlain},
		{`from="juliet@example.com/bot" to="juliet@example.com/phone"`, body, ContentNone, ClassPlain},
	} {
		st := carbon(c.attrs, c.inside, "")
		assert.Equal(t, c.content, st.Content, c.attrs)
		assert.Equal(t, c.class, st.Class, c.attrs)
	}
	assert.Equal(t, ContentText, carbon(`from="mallory@example.org/x" to="juliet@example.com"`,
		body, body).Content, "forged carbon copy with a body of its own")
}

// TestForgedWrappers checks that a wrapper from the wrong sender changes
// nothing about the message that contains it.
func TestForgedWrappers(t *testing.T) {
	const (
		call = `<message xmlns="jabber:client" from="verona@rooms.example.net/romeo" to="juliet@example.com">` +
			`<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/><stanza-id xmlns="urn:xmpp:sid:0" by="juliet@example.com" id="a1"/></message>`
		forwarded = `<forwarded xmlns="urn:xmpp:forward:0">` + call + `</forwarded>`
	)
	for _, wrapper := range []string{
		`<received xmlns="urn:xmpp:carbons:2">` + forwarded + `</received>`,
		`<sent xmlns="urn:xmpp:carbons:2">` + forwarded + `</sent>`,
		`<result xmlns="urn:xmpp:mam:2" id="a1">` + forwarded + `</result>`,
		`<mentions xmlns="urn:xmpp:mmn:0">` + forwarded + `</mentions>`,
		`<event xmlns="http://jabber.org/protocol/pubsub#event"><items node="urn:xmpp:mucsub:nodes:messages"><item>` + call + `</item></items></event>`,
	} {
		for _, attrs := range []string{
			`from="mallory@example.org/x"`, `from="mallory@example.org"`,
			`from="verona@rooms.example.net/mallory"`,
			`from="verona@rooms.example.net/mallory" type="groupchat"`,
			`from="verona@rooms.example.net" type="error"`,
		} {
			start := `<message ` + attrs + ` to="juliet@example.com/phone"><body>hi</body>`
			forged := start + wrapper + `</message>`
			assert.Equal(t, stanzaOf(t, start+`</message>`), stanzaOf(t, forged), forged)
			assert.Empty(t, ArchiveID("juliet@example.com", []byte(forged)), forged)
		}
	}
}

// TestInvalidCarbon checks that only a single message in a single <forwarded/>
// counts as the message of a carbon copy (XEP-0297 §3).
func TestInvalidCarbon(t *testing.T) {
	const message = `<message xmlns="jabber:client" from="romeo@example.net/x" to="juliet@example.com"><body>hi</body></message>`
	forwarded := func(inside string) string {
		return `<forwarded xmlns="urn:xmpp:forward:0">` + inside + `</forwarded>`
	}
	for inside, want := range map[string]Content{
		forwarded(message): ContentText,
		forwarded(`<delay xmlns="urn:xmpp:delay" stamp="2026-01-01T00:00:00Z"/>` + message):                                                                                       ContentText,
		forwarded(message + `<message xmlns="jabber:client"/>`):                                                                                                                   ContentText,
		forwarded(message) + `</received><received xmlns="urn:xmpp:carbons:2">` + forwarded(`<message xmlns="jabber:client"/>`):                                                   ContentText,
		forwarded(message) + forwarded(`<message xmlns="jabber:client"/>`):                                                                                                        ContentText,
		forwarded(`<x/>` + strings.Replace(message, "</body>", `</body>`+`<received xmlns="urn:xmpp:carbons:2">`+forwarded(`<message xmlns="jabber:client"/>`)+`</received>`, 1)): ContentText,
		forwarded(`<x>` + message + `</x>`):                                        ContentNone,
		forwarded(strings.Replace(message, "jabber:client", "", 1)):                ContentNone,
		forwarded(strings.Replace(message, "jabber:client", "some:thing", 1)):      ContentNone,
		forwarded(strings.ReplaceAll(message, "message", "presence")):              ContentNone,
		forwarded(``) + message:                                                    ContentNone,
		`<x>` + forwarded(``) + message + `</x>`:                                   ContentNone,
		`<x>` + forwarded(message) + `</x>`:                                        ContentNone,
		strings.Replace(forwarded(message), "urn:xmpp:forward:0", "some:thing", 1): ContentNone,
		strings.ReplaceAll(forwarded(message), "forwarded", "forwards"):            ContentNone,
		message: ContentNone,
	} {
		text := `<message from="juliet@example.com" to="juliet@example.com/phone"><received xmlns="urn:xmpp:carbons:2">` +
			inside + `</received></message>`
		st, err := ParseStanza("1", []byte(text))
		require.NoError(t, err, text)
		assert.Equal(t, want, st.Content, text)
		assert.Equal(t, want == ContentNone, st.From == "juliet@example.com", "%s: from %s",
			text, st.From)
		other, err := ReadStanza("1", xml.NewDecoder(strings.NewReader(text)))
		require.NoError(t, err, text)
		assert.Equal(t, st, other, text)
	}
}

// byteReader returns a message whose body is a single token that may be invalid
// text.
type byteReader struct{ tokens []xml.Token }

func (r *byteReader) Token() (xml.Token, error) {
	if len(r.tokens) == 0 {
		return nil, io.EOF
	}
	tok := r.tokens[0]
	r.tokens = r.tokens[1:]
	return tok, nil
}

// TestReadStanzaInvalidText checks tokens from other parsers. They may contain
// invalid text, or so much that the text cannot be cut at a valid position.
func TestReadStanzaInvalidText(t *testing.T) {
	message, body := xml.StartElement{Name: xml.Name{Local: "message"}},
		xml.StartElement{Name: xml.Name{Local: "body"}}
	st, err := ReadStanza("1", &byteReader{
		[]xml.Token{
			message, body, xml.CharData(strings.Repeat("\x80", 5000)), body.End(), message.End(),
		},
	})
	require.NoError(t, err)
	assert.Empty(t, st.Body)
	assert.Equal(t, ContentText, st.Content)
	st, err = ReadStanza("1", &byteReader{
		[]xml.Token{
			message, body, xml.CharData("hi"), xml.CharData(strings.Repeat("ö", 2000)),
			xml.CharData("!"), body.End(), message.End(),
		},
	})
	require.NoError(t, err)
	assert.Equal(t, "hi"+strings.Repeat("ö", 1023), st.Body)
}

func TestStanzaEdgeCases(t *testing.T) {
	parse := func(id, text string) Stanza {
		st, err := ParseStanza(id, []byte(text))
		require.NoError(t, err)
		return st
	}
	// Mentions without an address use no memory.
	text := `<message from="romeo@example.net" to="juliet@example.com">` +
		strings.Repeat(`<mention xmlns="urn:xmpp:mentions:0"/>`, 40) +
		`<mention xmlns="urn:xmpp:mentions:0" jid="juliet@example.com"/></message>`
	require.NotNil(t, parse("1", text).Details)
	assert.Len(t, parse("1", text).Details.Mentions, 1)
	// A stanza without an ID is not the archived one.
	assert.False(t,
		parse("",
			`<message from="romeo@example.net" to="juliet@example.com"><body>hi</body></message>`).Archived)
	assert.False(t,
		parse("a1", `<message from="romeo@example.net"><body>hi</body><stanza-id xmlns="urn:xmpp:sid:0" id="a1"/></message>`).Archived,
		"Archived is set without a recipient")
	// The quoted text in an error message is ignored.
	assert.Nil(t,
		parse("1", `<message type="error" from="romeo@example.net" to="juliet@example.com"><replace xmlns="urn:xmpp:message-correct:0" id="m1"/></message>`).Details)
	// If a text contains two quotations, both are removed.
	quotes := `<message from="romeo@example.net" to="juliet@example.com"><body>ab cd ef</body><fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reply:0"><body start="0" end="3"/></fallback>` +
		`<fallback xmlns="urn:xmpp:fallback:0" for="urn:xmpp:reply:0"><body start="6" end="8"/></fallback></message>`
	assert.Equal(t, "cd ", parse("1", quotes).Body)
	// Identifiers and names that are too long are omitted, and not cut.
	for n, want := range map[int]string{256: strings.Repeat("x", 256), 257: ""} {
		assert.Equal(t, want, parse("1", `<message id="`+strings.Repeat("x", n)+
			`" from="romeo@example.net" to="juliet@example.com"/>`).MessageID)
	}
	for n, want := range map[int]int{32: 1, 33: 0} {
		st := parse(
			"1", `<message from="romeo@example.net" to="juliet@example.com"><propose xmlns="urn:xmpp:jingle-message:0" id="c"><description xmlns="urn:xmpp:jingle:apps:rtp:1" media="`+
				strings.Repeat("x", n)+`"/></propose></message>`)
		assert.Len(t, st.Details.Call.Media, want)
	}
	for _, attr := range []string{"from", "to"} {
		_, err := ParseStanza("1", []byte(`<message `+attr+`="@"/>`))
		require.ErrorIs(t, err, ErrStanza)
	}
	// The chat of a message from or to a room is the room. The chat of the
	// user's own message is the recipient.
	for _, c := range []struct{ typ, from, to, chat string }{
		{"chat", "juliet@example.com/x", "romeo@example.net/y", "romeo@example.net"},
		{"chat", "", "romeo@example.net", "romeo@example.net"},
		{"chat", "romeo@example.net/y", "juliet@example.com", "romeo@example.net"},
		{"chat", "juliet@example.com/x", "", "juliet@example.com"},
		{"groupchat", "room@rooms.example.net/x", "juliet@example.com", "room@rooms.example.net"},
		// As in the archive of the sender.
		{"groupchat", "juliet@example.com/x", "room@rooms.example.net", "room@rooms.example.net"},
	} {
		st := Stanza{Type: MessageChat, From: c.from, To: c.to}
		if c.typ == "groupchat" {
			st.Type = MessageGroupchat
		}
		assert.Equal(t, c.chat, st.Chat("juliet@example.com"), "%+v", c)
	}
	// A subscription request is a presence.
	assert.Equal(t, ContentNone, Features{Kind: KindIQ, Type: "subscribe"}.Content())
}

// TestStanzaOpen checks whether a chat state shows that its sender has the chat
// open (XEP-0085 §2). This includes carbon copies of the user's own messages,
// even of encrypted ones.
func TestStanzaOpen(t *testing.T) {
	const states = `xmlns="http://jabber.org/protocol/chatstates"/>`
	for inside, want := range map[string]bool{
		`<active ` + states: false, `<composing ` + states: true, `<paused ` + states: false,
		`<inactive ` + states: false, `<gone ` + states: false,
		`<body>hi</body><gone ` + states:                false,
		`<active xmlns="urn:example:other"/>`:           false,
		`<received xmlns="urn:xmpp:receipts" id="m1"/>`: false,
	} {
		message := `<message xmlns="jabber:client" from="juliet@example.com/laptop" to="romeo@example.net" type="chat">` +
			inside + `</message>`
		st, err := ParseStanza("", []byte(message))
		require.NoError(t, err)
		assert.Equal(t, want, st.Open, inside)
		st, err = ParseStanza("", []byte(copied(message)))
		require.NoError(t, err)
		assert.Equal(t, want, st.Open, "copy of %s", inside)
		assert.Equal(t, ContentSent, st.Content)
	}
	st, err := ParseStanza(
		"", []byte(copied(`<message xmlns="jabber:client" from="juliet@example.com/laptop" to="romeo@example.net" type="chat"><encrypted xmlns="urn:xmpp:omemo:2"><payload/></encrypted><store xmlns="urn:xmpp:hints"/></message>`)))
	require.NoError(t, err)
	assert.True(t, st.Open, "want Open for a copy of an encrypted message")
}

func copied(message string) string {
	return `<message xmlns="jabber:client" from="juliet@example.com" to="juliet@example.com/phone"><sent xmlns="urn:xmpp:carbons:2"><forwarded xmlns="urn:xmpp:forward:0">` +
		message + `</forwarded></sent></message>`
}

// TestIQContent parses IQs that request an action of the user.
func TestIQContent(t *testing.T) {
	const confirm, relayed = `<confirm xmlns="http://jabber.org/protocol/http-auth" id="k1" method="GET" url="https://a.example/"/>`, `<push xmlns="http://gultsch.de/xmpp/drafts/unified-push">dA==</push>`
	for _, c := range []struct {
		typ, inside string
		want        Content
	}{
		{"get", confirm, ContentConfirmation}, {"result", confirm, ContentRoutine},
		{"error", confirm, ContentRoutine},
		{"set", relayed, ContentRelayed}, {"result", relayed, ContentRoutine},
		{"get", `<query xmlns="jabber:iq:version"/>`, ContentNone},
	} {
		st, err := ParseStanza("i1",
			[]byte(`<iq from="a.example" to="juliet@example.com/phone" id="1" type="`+c.typ+`">`+
				c.inside+`</iq>`))
		require.NoError(t, err)
		assert.Equal(t, c.want, st.Content, "%s %s", c.typ, c.inside)
		assert.Equal(t, c.want.Class(), st.Class)
	}
}

func TestMentionsByText(t *testing.T) {
	juliet := [2]string{"", "juliet"}
	st := Stanza{Body: "hi Juliet!", Content: ContentText}
	assert.True(t, st.Mentions(&Self{Nicks: juliet}))
	assert.False(t, st.Mentions(&Self{Nicks: [2]string{"romeo"}}))
	assert.True(t, st.Mentions(&Self{Info: &ChatInfo{Nick: "juliet"}}))
	assert.True(t,
		st.Mentions(&Self{Info: &ChatInfo{Nick: "capulet", Nicks: []string{"", "juliet"}}}))
	assert.False(t, st.Mentions(&Self{Info: &ChatInfo{Nick: "capulet", Nicks: []string{""}}}))
	assert.False(t, st.Mentions(&Self{Nicks: juliet, NoText: true}))
	st.Content = ContentEncrypted
	assert.False(t, st.Mentions(&Self{Nicks: juliet}),
		"the fallback text of an encrypted message was used")
}

func TestMentionsByElement(t *testing.T) {
	reference := func(uri string) string {
		return `<reference xmlns="urn:xmpp:reference:0" type="mention" uri="` + uri + `"/>`
	}
	mention := func(attrs, inside string) string {
		return `<mention xmlns="urn:xmpp:mentions:0" ` + attrs + `>` + inside + `</mention>`
	}
	const active, noping = `<active/>`, `<noping/>`
	const channel = `mentions="urn:xmpp:mentions:0#channel"`
	const moderators = `mentions="urn:xmpp:mentions:0#moderators"`
	for _, c := range []struct {
		name, inside string
		user         Self
		mention      bool
		reply        bool
	}{
		{"no mention", ``, Self{}, false, false},
		{"account", reference("xmpp:juliet@example.com"), Self{}, true, false},
		{"account, not normalized", reference("XMPP:Juliet@EXAMPLE.com/b?message"), Self{}, true, false},
		{"account, URI with authority", reference("xmpp://romeo@example.net/juliet@example.com"), Self{}, true, false},
		{"another account", reference("xmpp:romeo@example.com"), Self{}, false, false},
		{"another scheme", reference("https://juliet@example.com"), Self{}, false, false},
		{"another scheme of the same length", reference("sips:juliet@example.com"), Self{}, false, false},
		{"with a fragment", reference("xmpp:juliet@example.com#x"), Self{}, true, false},
		{"no URI", reference("juliet@example.com"), Self{}, false, false},
		{"incomplete escape", reference("xmpp:juliet@example.com/%4"), Self{}, false, false},
		{"reference of type data", strings.Replace(reference("xmpp:juliet@example.com"), "mention", "data", 1), Self{}, false, false},
		{"occupant", reference("xmpp:verona@rooms.example.net/Juliet%20C"), Self{Nicks: [2]string{"", "Juliet C"}}, true, false},
		{"occupant without nickname", reference("xmpp:verona@rooms.example.net/"), Self{}, false, false},
		{"occupant of another room", reference("xmpp:mantua@rooms.example.net/juliet"), Self{Nicks: [2]string{"juliet"}}, false, false},
		{"room", reference("xmpp:verona@rooms.example.net"), Self{Nicks: [2]string{"juliet"}}, false, false},
		{"jid", mention(`jid="juliet@example.com"`, ``), Self{}, true, false},
		{"occupant-id", mention(`occupantid="o1"`, ``), Self{OccupantID: "o1"}, true, false},
		{"another's occupant-id", mention(`occupantid="o2"`, ``), Self{OccupantID: "o1"}, false, false},
		{"no occupant-id", mention(`occupantid=""`, ``), Self{}, false, false},
		{"uri", mention(`uri="xmpp:juliet@example.com"`, ``), Self{}, true, false},
		{"channel", mention(`mentions="urn:xmpp:mentions:0#channel"`, ``), Self{}, true, false},
		{"channel, empty URI", mention(channel+` uri="xmpp:?join"`, ``), Self{}, true, false},
		{"server", mention(`mentions="urn:xmpp:mentions:0#server"`, ``), Self{}, true, false},
		{"active occupants, user is active", mention(`mentions="urn:xmpp:mentions:0#channel"`, active), Self{Active: true}, true, false},
		{"active occupants, user is not active", mention(`mentions="urn:xmpp:mentions:0#channel"`, active), Self{}, false, false},
		{"noping", mention(`jid="juliet@example.com"`, noping), Self{}, false, false},
		{"noping, but named in the text", mention(`jid="juliet@example.com"`, noping), Self{Nicks: [2]string{"hi"}}, false, false},
		{"noping, and a second mention", mention(`jid="juliet@example.com"`, noping) + mention(`mentions="urn:xmpp:mentions:0#channel"`, ``), Self{}, true, false},
		{
			"noping for the user and a group, but named in the text",
			mention(`jid="juliet@example.com"`, noping) + mention(moderators, noping),
			Self{Nicks: [2]string{"hi"}}, false, false,
		},
		{"reply", `<reply xmlns="urn:xmpp:reply:0" to="juliet@example.com/b" id="m0"/>`, Self{}, false, true},
		{"reply to the occupant", `<reply xmlns="urn:xmpp:reply:0" to="verona@rooms.example.net/juliet" id="m0"/>`, Self{Nicks: [2]string{"juliet"}}, false, true},
		{"reply to another", `<reply xmlns="urn:xmpp:reply:0" to="verona@rooms.example.net/nurse" id="m0"/>`, Self{Nicks: [2]string{"juliet"}}, false, false},
		{"reply to nobody", `<reply xmlns="urn:xmpp:reply:0" id="m0"/>`, Self{}, false, false},
		{"reply to an invalid JID", `<reply xmlns="urn:xmpp:reply:0" to="@" id="m0"/>`, Self{}, false, false},
	} {
		st, err := ParseStanza("x",
			[]byte(
				`<message type="groupchat" from="verona@rooms.example.net/romeo"><body>hi</body>`+
					c.inside+`</message>`))
		require.NoError(t, err)
		c.user.Account = juliet
		assert.Equal(t, c.mention, st.Mentions(&c.user), c.name)
		assert.Equal(t, c.reply, st.RepliesTo(&c.user), c.name)
		assert.False(t, st.Mentions(nil) || st.RepliesTo(nil), c.name)
	}
}

// lineWith returns a room's message with more children.
func lineWith(children string) string {
	return `<message type="groupchat" from="verona@rooms.example.net/romeo"><body>hi</body>` +
		children + `</message>`
}

// markupWith returns markup with one span (XEP-0394).
func markupWith(children string) string {
	return `<markup xmlns="urn:xmpp:markup:0"><span start="0" end="2">` + children +
		`</span></markup>`
}

// TestFormsOfMentions checks that newer forms give the same Stanza as the first
// form of XEP-0513.
func TestFormsOfMentions(t *testing.T) {
	const mention = `<mention xmlns="urn:xmpp:mentions:0" `
	const typ = mention + `type="urn:xmpp:mentions:0#`
	const group = mention + `mentions="urn:xmpp:mentions:0#`
	for form, first := range map[string]string{
		markupWith(typ + `occupant" target="o1"/>`):   mention + `occupantid="o1"/>`,
		markupWith(typ + `moderators"/>`):             group + `moderators"/>`,
		markupWith(typ + `hats" target="urn:hat"/>`):  group + `hats" uri="urn:hat"/>`,
		markupWith(typ + `channel"/>`):                group + `channel"/>`,
		markupWith(typ + `channel" active="false"/>`): group + `channel"/>`,
		markupWith(typ + `channel" active="true"/>`):  group + `channel"><active/></mention>`,
		markupWith(typ + `admins" active="1"/>`):      group + `admins"><active/></mention>`,
		`<mention-all xmlns="urn:fluux:mentions:0"/>`: group + `channel"/>`,

		markupWith(`<emphasis/></span><span>` + typ + `admins"/>` + typ + `owners"/>`): group +
			`admins"/>` + group + `owners"/>`,

		markupWith(`<emphasis/>`):                                   ``,
		markupWith(typ + `occupant" active="true"/>`):               ``,
		markupWith(mention + `target="xmpp:juliet@example.com"/>`):  ``,
		markupWith(`<mention type="urn:xmpp:mentions:0#channel"/>`): ``,
		`<mention-all xmlns="urn:example"/>`:                        ``,
	} {
		want, err := ParseStanza("x", []byte(lineWith(first)))
		require.NoError(t, err)
		got, err := ParseStanza("x", []byte(lineWith(form)))
		require.NoError(t, err)
		assert.Equal(t, want, got, form)
		got, err = ReadStanza("x", xml.NewDecoder(strings.NewReader(lineWith(form))))
		require.NoError(t, err)
		assert.Equal(t, want, got, "tokens of %s", form)
	}
}

func TestOtherMarkupAllocatesNothing(t *testing.T) {
	allocations := func(children string) float64 {
		data := []byte(lineWith(children))
		return testing.AllocsPerRun(100, func() { _, _ = ParseStanza("x", data) })
	}
	assert.Equal(t, allocations(``), allocations(markupWith(`<emphasis/><code/>`)))
}

// TestMentionWithoutText uses a host that does not pass texts. It is then
// unknown whether a text mentions the user, so such a message must notify,
// unless texts do not matter.
func TestMentionWithoutText(t *testing.T) {
	var w wishes.Wishes
	require.NoError(
		t, json.Unmarshal([]byte(`{"groupchat":true,"rooms":[{"room":"verona@rooms.example.net","allow":"mentioned","nick":"juliet"}]}`), &w))
	for _, c := range []struct {
		noText  bool
		body    string
		is      Content
		details *Details
		notify  bool
		detail  string
	}{
		{is: ContentText, notify: true, detail: "text not known"},
		{is: ContentCorrection, notify: true, detail: "text not known"},
		{is: ContentText, details: &Details{RoomID: "r1"}, notify: true, detail: "text not known"},
		{is: ContentFile},
		{is: ContentText, body: "hi"},
		{is: ContentText, noText: true},
	} {
		rs := registered("n1")
		rs[0].Wishes = &w
		a := inside.NewAccount(juliet, &Policy{NoTextMentions: c.noText}, rs)
		var d Decision
		a.Handle(RoomMessage{Account: juliet, Stanza: Stanza{
			ID: "m1", From: "verona@rooms.example.net/romeo", To: juliet, Kind: KindMessage,
			Type: MessageGroupchat, Class: ClassImportant, Content: c.is, Body: c.body,
			Details: c.details,
		}}, Facts{Now: newYear}, &d)
		assert.Equal(t, c.notify, d.Verdicts[0].Notify, "%+v: %v", c, d.Verdicts[0].Reason)
		assert.Equal(t, c.detail, d.Verdicts[0].Detail, "%+v", c)
	}
}

// listingNicks returns an account with a device for each nickname. Each device
// has listed its nickname in a room, and wants only the mentions in that room.
func listingNicks(nicks ...string) inside.Account {
	var rs []Registration
	for i, nick := range nicks {
		r := registered(fmt.Sprint("n", i))[0]
		r.Wishes = &wishes.Wishes{Groupchat: true, Rooms: []wishes.Room{
			{Room: "verona@rooms.example.net", Allow: wishes.RoomMentioned, Nick: nick},
		}}
		rs = append(rs, r)
	}
	return inside.NewAccount(juliet, nil, rs)
}

// saidInVerona returns a text message in the room of listingNicks.
func saidInVerona(body string) Stanza {
	return Stanza{
		ID: "m1", From: "verona@rooms.example.net/romeo", To: juliet, Kind: KindMessage,
		Type: MessageGroupchat, Class: ClassImportant, Content: ContentText, Body: body,
	}
}

// TestMentionOfListedNicks gives each of four devices its own nickname. Each of
// them mentions the user on all devices, and so does the nickname that the host
// knows.
func TestMentionOfListedNicks(t *testing.T) {
	listed := []string{"juliet", "jule", "capulet", "lady"}
	notified := func(nick string, info *ChatInfo) int {
		st := saidInVerona("hello " + nick)
		st.Info = info
		var d Decision
		listingNicks(listed...).Handle(RoomMessage{Account: juliet, Stanza: st},
			Facts{Now: newYear}, &d)
		return d.Reached()
	}
	info := &ChatInfo{Nick: "sun"}
	for _, nick := range listed {
		assert.Equal(t, 4, notified(nick, nil), nick)
		assert.Equal(t, 4, notified(nick, info), nick)
	}
	assert.Equal(t, 4, notified("sun", info))
	assert.Zero(t, notified("nurse", info))
	assert.Equal(t, &ChatInfo{Nick: "sun"}, info, "the host's ChatInfo was changed")
}

// TestMentionInCaption sends a file with a text to a room in which the user's
// nickname is not known. The text may mention the user, so it must notify.
func TestMentionInCaption(t *testing.T) {
	st := saidInVerona("look at this")
	st.Content = ContentFile
	var d Decision
	listingNicks("").Handle(RoomMessage{Account: juliet, Stanza: st}, Facts{Now: newYear}, &d)
	assert.True(t, d.Notifies())
	assert.Equal(t, "own nickname in the room not known", d.Verdicts[0].Detail)
}

// TestNoMentionAllocs checks that a room's message that mentions nobody
// allocates no memory if the user's devices share a nickname.
func TestNoMentionAllocs(t *testing.T) {
	if testenv.Race {
		t.Skip("the race detector allocates")
	}
	a := listingNicks("juliet", "juliet", "juliet")
	var ev Event = RoomMessage{Account: juliet, Stanza: saidInVerona("fine weather")}
	var d Decision
	assert.Zero(t, testing.AllocsPerRun(100, func() { a.Handle(ev, Facts{Now: newYear}, &d) }))
	assert.Equal(t, ReasonNotMentioned, d.Verdicts[0].Reason)
}
