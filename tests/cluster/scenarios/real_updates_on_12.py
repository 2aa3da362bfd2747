"""All of Debian's updates for a server with Debian 12 are rolled back without a difference: from an archive that keeps
the installed versions, and from one that has only the newest. Then they are installed.
"""

from lab import machine_state
from lab.fleet import Lab
from lab.server import Server


def scenario(lab: Lab, kind: str = "server-12") -> None:
    server = Server(lab, kind)
    updates = server.packages.all_updates()
    lab.say(f"{len(updates)} updates, {len(server.packages.updates)} of them from Debian")
    for archive, keep in (("only the newest versions", []), ("all versions", updates)):
        server.offer(updates, keep)
        differences = server.roll_back()
        assert not differences, f"with {archive}:\n{machine_state.report(differences)}"
        lab.say(f"rolled back exactly, with {archive} in the archive")
        server.allow()
    server.update()
