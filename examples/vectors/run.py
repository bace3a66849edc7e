#!/usr/bin/env python3
"""Runs the test vectors of README.md against rules written in Python.

    python3 run.py vectors.jsonl [SCENARIO...]

run() is the runner. Replace Rules by your server. Rules implements only the basic
rules, and passes only their scenarios.
"""
import json
import sys
from xml.etree import ElementTree


def run(lines, new_server):
    """Yields each scenario with its first difference, or with None if it passes."""
    scenario, server, wrong = None, None, None
    for line in map(json.loads, lines):
        if line["type"] == "config":  # a scenario begins
            if scenario:
                yield scenario, wrong
            scenario, server, wrong = line["scenario"], new_server(line), None
            continue
        notified = server.handle(line)
        want = {(v["service"], v.get("node", ""), stanza)
                for v in line.get("decided", []) if v.get("notify")
                for stanza in v.get("stanzas", [""])}  # "" stands for a ping, or for a stanza without an ID
        if notified != want and "decided" in line and not wrong:
            wrong = f"event {line['number']}, {line['type']}: too much {notified - want or '{}'}, too little {want - notified or '{}'}"
    if scenario:
        yield scenario, wrong


class Rules:
    """Decides who is notified."""

    def __init__(self, config):
        self.quiet = set()  # IDs of stanzas for which no device is woken
        self.sessions = {}  # by session ID: the user, the registration, and whether the session is connected
        self.registrations = {}  # by user: for each service and node, the IDs of the stanzas that were notified

    def handle(self, e):
        """Returns the notifications for an event: a set of (service, node, stanza ID)."""
        handler = getattr(self, e["type"].replace("-", "_"), None)
        return handler(e) or set() if handler else set()

    def notify(self, user, keys, ids):
        """Notifies each registration once of each stanza (R11)."""
        notified = set()
        for key in keys:
            seen = self.registrations.get(user, {}).get(key)
            if seen is not None:
                notified |= {(*key, i) for i in ids if i not in seen}
                seen.update(i for i in ids if i)
        return notified

    def of_session(self, e, stanzas):
        session = self.sessions.get(e["session"])
        if session is None or session["key"] is None:
            return set()
        return self.notify(session["user"], [session["key"]], [s["id"] for s in stanzas if not s.get("held") and self.wakes(s)])

    def wakes(self, stanza):
        """Returns False for stanzas that can wait, such as presence and chat states."""
        if "xml" in stanza:
            element = ElementTree.fromstring(stanza["xml"])
            states = [c for c in element if c.tag.startswith("{http://jabber.org/protocol/chatstates}")]
            kind = element.tag.split("}")[-1]
            if kind not in ("message", "iq") or kind == "message" and len(states) == len(element):
                self.quiet.add(stanza["id"])
        return stanza["id"] not in self.quiet

    # Accounts, sessions and registrations.

    def account(self, e):
        for r in e["registrations"]:
            self.registrations.setdefault(e["user"], {})[r["service"], r.get("node", "")] = set()

    def session_open(self, e):
        self.sessions[e["session"]] = {"user": e["jid"].split("/")[0], "key": None, "live": True}

    def session_close(self, e):
        self.sessions.pop(e["session"], None)

    def push_enable(self, e):
        key = e["service"], e.get("node", "")
        registrations = self.registrations.setdefault(e["user"], {})
        registrations.setdefault(key, set())
        for s in self.sessions.values():  # R1: the newest session has the registration
            if s["user"] == e["user"] and s["key"] == key:
                s["key"] = None
        session = self.sessions.get(e.get("session"))
        if session:
            if session["key"] not in (None, key):
                registrations.pop(session["key"], None)
            session["key"] = key

    def push_disable(self, e):
        for key in list(self.registrations.get(e["user"], {})):
            if key[0] == e["service"] and e.get("node", key[1]) == key[1]:
                del self.registrations[e["user"]][key]

    affiliation_none = push_disable

    # Events of a session (R2 to R5).

    def ack_delayed(self, e):
        return self.of_session(e, e["queue"])

    def hibernation_start(self, e):
        if e["session"] in self.sessions:
            self.sessions[e["session"]]["live"] = False
        return self.of_session(e, e["queue"])

    def stanza_queued(self, e):
        return self.of_session(e, [e["stanza"]])

    def hibernation_end(self, e):
        if e["session"] in self.sessions:
            self.sessions[e["session"]]["live"] = True

    # Events of an account (R6 to R10).

    def archive_added(self, e):
        message = ElementTree.fromstring(e["stanza"]["xml"])
        if message.get("from", "").split("/")[0] == e["user"]:
            return set()
        call = message.find("{urn:xmpp:jingle-message:0}propose") is not None
        busy = set() if call else {s["key"] for s in self.sessions.values()}
        return self.notify(e["user"], self.registrations.get(e["user"], {}).keys() - busy, [e["stanza"]["id"]])

    def offline(self, e):
        return self.notify(e["user"], list(self.registrations.get(e["user"], {})), [e["stanza"]["id"]] if self.wakes(e["stanza"]) else [])

    room_message = offline

    def ping(self, e):
        keys = [(r["service"], r.get("node", "")) for r in e.get("registrations", [])]
        return self.notify(e["user"], keys or list(self.registrations.get(e["user"], {})), [""])


if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1].startswith("-"):
        sys.exit("usage: run.py VECTORS [SCENARIO...]")
    unknown = set(sys.argv[2:])
    passed = total = 0
    with open(sys.argv[1], encoding="utf-8") as vectors:
        for name, wrong in run(vectors, Rules):
            if sys.argv[2:] and name not in sys.argv[2:]:
                continue
            unknown.discard(name)
            total, passed = total + 1, passed + (wrong is None)
            print(f"{'ok  ' if wrong is None else 'FAIL'} {name}{': ' + wrong if wrong else ''}")
    if unknown:
        sys.exit("no such scenario: " + ", ".join(sorted(unknown)))
    print(f"{passed} of {total} scenarios pass")
    sys.exit(passed < total)
