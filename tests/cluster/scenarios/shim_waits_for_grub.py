"""While the new GRUB is quarantined, the new shim waits too: it may revoke the old GRUB, although its dependencies accept that.
The rest of the update is installed. Once the quarantine is lifted, both follow. A request for shim alone brings GRUB.
"""

from __future__ import annotations

import json

from lab.fleet import Lab
from lab.wait import until

from .some_things_only_go_forward import APP, EFI_LIBRARY, OTHERS, PACKAGES, STAND_INS, Server, build_stand_ins


def scenario(lab: Lab) -> None:
    server = Server(lab)
    server.install_old_versions()
    server.node.rebootctl("quarantine", "add", f"grub-common={server.new}", "--reason", "a test")
    assert server.update() == "done"
    server.assert_only_new([APP, *EFI_LIBRARY, *OTHERS])

    server.node.rebootctl("quarantine", "lift", "grub-common")
    assert server.run_cycle("check") == "done"
    server.assert_only_new(PACKAGES)

    server.node.rebootctl("halt", "--reason", "only the request installs")
    build_stand_ins(lab.repo, server.next, STAND_INS)
    lab.publish()
    server.node.rebootctl("apply", "shim-signed")
    until("the request is staged", lambda: server.node.state().get("staged"), 30, 0.2, server.node.explain)
    staged = json.dumps(server.node.state()["staged"])
    assert "grub-efi-amd64-signed" in staged and "grub-customizer" not in staged, staged
