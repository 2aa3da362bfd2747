"""A lazy administrator: reads the login lines and the messages, and types a command literally if it is still there a night later."""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator

from .claims import login_line
from .server import Server
from .site import Site

COMMAND = re.compile(r"\brun(?: on (\S+)| [^:`\n]+)?:\s+([^`\n]+)$", re.MULTILINE)
# Releases before 0.4 word their advice in other ways.
OLDER_COMMAND = re.compile(r"()(?:[Rr]un `|: )(rebootctl [^`\n]+)")


class Administrator:
    def __init__(self, site: Site) -> None:
        self._site = site
        self._yesterday: set[tuple[str, str]] = set()
        self._obeyed_messages: set[str] = set()
        self._messages_seen = 0

    def works(self) -> Iterator[tuple[Server, str]]:
        """Yields each command that is typed, with its server."""
        servers = {server.name: server for server in self._site.running()}
        lines = {name: login_line(server) for name, server in servers.items()}
        for name in filter(lines.get, lines):
            self._site.note(f"  {name}: {lines[name]}")
        messages = self._site.messages()
        for message in messages[self._messages_seen :]:
            self._site.note(f"  message: {message['subject']}")
        self._messages_seen = len(messages)
        newest = {message["problem_id"]: message for message in messages}.values()
        unread = [message for message in newest if message["id"] not in self._obeyed_messages and self._is_open(message)]
        in_messages = {message["id"]: _advice(message["body"], next(iter(servers), "")) for message in unread}
        advice = {*in_messages.values(), *(_advice(line, name) for name, line in lines.items())} - {None}
        due, self._yesterday = advice & self._yesterday, advice - self._yesterday
        self._obeyed_messages |= {message for message, own in in_messages.items() if own in due}
        # A command for a whole group is typed once.
        commands = {command if "--group" in command else (name, command): (name, command) for name, command in due if name in servers}
        for name, command in sorted(commands.values()):
            answer = servers[name].type(f"printf 'y\\n\\n' | script -qc {shlex.quote(command)} /dev/null")
            self._site.note(f"  {name}$ {command}: {' '.join(answer.stdout.split())[-200:] if answer else 'no answer'}")
            yield servers[name], command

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


def _advice(text: str, here: str) -> tuple[str, str] | None:
    """Returns the name of a server, and the command to type there."""
    found = COMMAND.search(text) or OLDER_COMMAND.search(text)
    return (found[1] or here, found[2]) if found else None
