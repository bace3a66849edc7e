"""A client of slixmpp for TestClients. Arguments: PORT PASSWORD DOMAIN.

It has the commands and the output of examples/server's clientPrograms.
"""
import asyncio
import sys

import slixmpp
from slixmpp.xmlstream import ET

PORT, PASSWORD, DOMAIN = sys.argv[1:]


class App(slixmpp.ClientXMPP):
    def __init__(self):
        super().__init__(f"juliet@{DOMAIN}/phone", PASSWORD)
        for plugin in ("xep_0198", "xep_0313"):
            self.register_plugin(plugin)
        self["feature_mechanisms"].unencrypted_plain = True
        self.add_event_handler("session_start", self.begin)
        self.add_event_handler("session_resumed", lambda _: print("resumed"))
        self.add_event_handler("message", lambda m: print("got", m["body"]))
        self.add_event_handler("disconnected", lambda _: print("lost"))

    async def begin(self, _):
        self.send_presence()
        await self.get_roster()
        print("online SASL")

    async def enable(self):
        iq = self.make_iq_set()
        iq.append(ET.Element("{urn:xmpp:push:0}enable", jid="push.localhost", node="n1"))
        await iq.send()
        print("enabled")

    async def resume(self):
        self.connect(("127.0.0.1", int(PORT)), force_starttls=False, disable_starttls=True)

    async def archive(self):
        page = await self["xep_0313"].retrieve(rsm={"max": "10"})
        for m in page["mam"]["results"]:
            print("archived", m["mam_result"]["forwarded"]["message"]["body"])
        print("end")

    async def close(self):
        await self.disconnect(wait=60)
        print("closed")


async def main():
    app = App()
    await app.resume()
    loop = asyncio.get_running_loop()
    while line := await loop.run_in_executor(None, sys.stdin.readline):
        await getattr(app, line.strip())()


asyncio.run(main())
