"""A phone for TestRealPeers. Arguments: DOMAIN PASSWORD SERVICE ROOTS.

It gets a token from the push service, enables push, and loses its connection.
After a line of input, it resumes its session, and waits for a message.
"""
import asyncio
import sys

import slixmpp
from slixmpp.xmlstream import ET

DOMAIN, PASSWORD, SERVICE, ROOTS = sys.argv[1:]


async def main():
    phone = slixmpp.ClientXMPP(f"juliet@{DOMAIN}/phone", PASSWORD)
    phone.ca_certs = ROOTS
    for plugin in ("xep_0030", "xep_0050", "xep_0198"):
        phone.register_plugin(plugin)
    phone.connect((DOMAIN, 5222), force_starttls=True)
    await phone.wait_until("session_start", 120)
    phone.send_presence()

    info = await phone["xep_0030"].get_info(jid=phone.boundjid.bare, local=False)
    assert "urn:xmpp:push:0" in info["disco_info"]["features"]
    reply = await phone["xep_0050"].send_command(SERVICE, "register-push-fcm")
    token = reply["command"]["form"].get_values()["node"]
    enable = phone.make_iq_set()
    enable.append(ET.Element("{urn:xmpp:push:0}enable", jid=SERVICE, node=token))
    await enable.send()

    lost = phone.disconnected
    phone.abort()
    await lost
    print("asleep")

    await asyncio.get_running_loop().run_in_executor(None, sys.stdin.readline)
    phone.connect((DOMAIN, 5222), force_starttls=True)
    message = await phone.wait_until("message", 120)
    print("got", message["body"])


asyncio.run(main())
