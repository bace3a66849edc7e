package test

import (
	"encoding"
	"encoding/xml"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	. "github.com/xmpp-push/push"
)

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
	{"call of an occupant", "chat", `<propose xmlns="urn:xmpp:jingle-message:0" id="c1"/><x xmlns="http://jabber.org/protocol/muc#user"/>`, ContentCall, ClassUrgent, &Details{Call: &Call{ID: "c1"}}},
	{"invitation by an occupant", "chat", `<x xmlns="jabber:x:conference" jid="padua@rooms.example.net"/><x xmlns="http://jabber.org/protocol/muc#user"/>`, ContentInvitation, ClassImportant, &Details{Room: "padua@rooms.example.net"}},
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
		return Stanza{ID: "x", From: from, To: juliet, MessageID: "e1", Archived: true}
	}
	published := func(from string) Stanza {
		st := nothing(from)
		st.Content = ContentEvent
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
