"""A lazy administrator: reads the login lines and the messages, and types a command literally if it is still there a night later."""

from __future__ import annotations

import re
import shlex
import time
from collections.abc import Iterator

from .server import Server
from .site import Site

COMMAND = re.compile(r"\brun(?: on (\S+)| [^:`\n]+)?:\s+([^`\n]+)$", re.MULTILINE)
# Releases before 0.4 word their advice in other ways.
OLDER_COMMAND = re.compile(r"()(?:[Rr]un `|: )(rebootctl [^`\n]+)")
# Agents look at their services, and ask the store again, within this time.
NOTICE_SECONDS = 35
# The name of a server, and the command to type there.
Advice = tuple[str, str]


class Administrator:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._yesterday: set[Advice] = set()
        self._obeyed_messages: set[str] = set()
        self._messages_seen = 0

    def works(self, has_repaired: bool) -> Iterator[tuple[Server, str]]:
        """Yields each command that is typed, with its server."""
        servers = {server.name: server for server in self._site.running()}
        advice = self._read(servers)
        if has_repaired and self._yesterday & set(advice.values()):
            # A repair may be only seconds old. The rest of a day would give lockkeeper the time to notice it.
            self._site.check()
            time.sleep(NOTICE_SECONDS)
            advice = self._read(servers)
        due, self._yesterday = self._yesterday & set(advice.values()), set(advice.values()) - self._yesterday
        self._obeyed_messages |= {source for source, own in advice.items() if own in due and source not in servers}
        # A command for a whole group is typed once.
        commands = {command if "--group" in command else (name, command): (name, command) for name, command in due if name in servers}
        for name, command in sorted(commands.values()):
            answer = servers[name].type(f"printf 'y\\n\\n' | script -qc {shlex.quote(command)} /dev/null")
            self._site.note(f"  {name}$ {command}: {' '.join(answer.stdout.split())[-200:] if answer else 'no answer'}")
            yield servers[name], command

    def _read(self, servers: dict[str, Server]) -> dict[str, Advice]:
        """Returns the advice by its source: the name of a server, or the id of a message."""
        lines = {name: server.ask("rebootctl", "status", "--brief") for name, server in servers.items()}
        for name in filter(lines.get, lines):
            self._site.note(f"  {name}: {lines[name]}")
        messages = self._site.messages()
        for message in messages[self._messages_seen :]:
            self._site.note(f"  message: {message['subject']}")
        self._messages_seen = len(messages)
        advice = {name: _advice(line, name) for name, line in lines.items()}
        for message in {message["problem_id"]: message for message in messages}.values():
            if message["id"] not in self._obeyed_messages and self._is_open(message):
                advice[message["id"]] = _advice(message["body"], next(iter(servers), ""))
        return {source: own for source, own in advice.items() if own}

    def _is_open(self, message: dict) -> bool:
        """The message that resolves a problem comes some minutes after its end, which is several nights here."""
        if message["status"] != "open":
            return False
        try:
            site = self._site
            metrics = site.page("/metrics") if site.setup.store else site.servers[0].ask("rebootctl", "metrics")
        except OSError:
            return True
        return "lockkeeper_problems " not in metrics or f'id="{message["problem_id"]}"' in metrics


def _advice(text: str, here: str) -> Advice | None:
    found = COMMAND.search(text) or OLDER_COMMAND.search(text)
    return (found[1] or here, found[2]) if found else None
