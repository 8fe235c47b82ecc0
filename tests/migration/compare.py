"""Compares two views. Each tolerated difference is named after its row in docs/migrate/."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any

from servers import PERSON, conformance
from views import RECENTS, View
from workload import GROUPS, Workload

NOT_IN_ALLOW_LIST = 13
COMMAND_SUFFIX = "____cmd"
UNDERFLOW = 2**32 - 1


@dataclass
class Difference:
    key: tuple[Any, ...]
    # Empty if the whole row differs.
    field: str
    source: Any
    target: Any

    def __str__(self) -> str:
        return f"{self.key} {self.field}: source {conformance.short(self.source, 400)}, target {conformance.short(self.target, 400)}"


def differences(source: View, target: View) -> Iterator[Difference]:
    for key in sorted(source.keys() | target.keys()):
        a, b = source.get(key), target.get(key)
        if isinstance(a, dict) and isinstance(b, dict):
            yield from (Difference(key, field, a.get(field), b.get(field)) for field in a | b if a.get(field) != b.get(field))
        elif a != b:
            yield Difference(key, "", a, b)


def explanation(difference: Difference, source: View, workload: Workload) -> str | None:
    row = source.get(difference.key, {})
    match difference.key, difference.field:
        case ("message", _, _, 1) | ("command", *_), "header":
            # A command's real header has sync_once set.
            if not any(difference.source.values()):
                return "`header` of the first message in a read"
        case ("conversation" | "listed channel" | "command", uid, (name, kind), *_), "" if (
            difference.target is None and workload.is_outsider(uid, (name.removesuffix(COMMAND_SUFFIX), kind))
        ):
            return "Conversations and command messages of outsiders"
        # v2.2.5's blacklist_remove creates a conversation with the personal channel itself, which has no parties.
        case ("listed channel", _, (name, 1)), "" if difference.target is None and "@" not in name:
            return "Conversations and command messages of outsiders"
        case ("command", uid, (name, kind), _), "" if difference.target is None:
            group = name.removesuffix(COMMAND_SUFFIX), kind
            if group in GROUPS and ("listed channel", uid, group) not in source:
                return "Pending command messages of users who have left the channel or are denied"
        case ("listed channel", _, (name, _)), "" if difference.target is None and name.endswith(COMMAND_SUFFIX):
            return "`/conversation/channels`"
        case ("conversation", _, _), "unread" | "readed_to_msg_seq":
            if row["readed_to_msg_seq"] == UNDERFLOW and difference.field != "unread":
                return "`setUnread` on an empty channel"
            visible = len(row["recents"])
            expected = visible if difference.field == "unread" else row["last_msg_seq"] - visible
            if visible < min(RECENTS, row["unread"]) and difference.target == expected:
                return "Messages hidden by a deletion"
        case ("send", _, channel), _:
            if row.get("reason") == NOT_IN_ALLOW_LIST and channel[1] != PERSON and not source["allow list", channel]:
                return "Removing the last allow list entry"
    return None


def unexplained(source: View, target: View, workload: Workload, tolerated: Counter[str]) -> Iterator[Difference]:
    for difference in differences(source, target):
        if reason := explanation(difference, source, workload):
            tolerated[reason] += 1
        else:
            yield difference
