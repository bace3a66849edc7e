"""Clients of slixmpp for TestSlixmpp. Argument: PORT.

Each client waits for three pings, and is then replaced by the next one. The
server sends a ping only when the previous one was answered.
"""
import asyncio
import ssl
import sys

import slixmpp
from slixmpp.xmlstream.handler import Callback
from slixmpp.xmlstream.matcher import MatchXPath

PINGS = 3


class Client(slixmpp.ClientXMPP):
    def __init__(self, knows_pings):
        super().__init__("juliet@example.com/phone", "secret")
        self.ssl_context.check_hostname = False  # the certificate is self-signed
        self.ssl_context.verify_mode = ssl.CERT_NONE
        self.knows_pings = knows_pings
        self.pings = asyncio.Queue()
        self.end = asyncio.Queue()
        if knows_pings:
            self.register_plugin("xep_0199")
        ping = MatchXPath("{jabber:client}iq/{urn:xmpp:ping}ping")
        self.register_handler(Callback("count", ping, self.pinged))
        self.add_event_handler("stream_error", lambda e: self.end.put_nowait(e["condition"]))
        self.add_event_handler("disconnected", lambda _: self.end.put_nowait("no error"))
        self.connect(("127.0.0.1", int(sys.argv[1])), force_starttls=True)

    def pinged(self, iq):
        self.pings.put_nowait(iq)
        if not self.knows_pings:
            iq.unhandled()  # answers with feature-not-implemented


async def main():
    client = Client(True)
    for i in range(10):
        for _ in range(PINGS):
            await client.pings.get()
        assert client.end.empty(), "the server has dropped a healthy client"
        old, client = client, Client(i % 2 == 1)
        print(PINGS, "pings, then", await old.end.get())
    await client.pings.get()
    await client.disconnect()


asyncio.run(main())
