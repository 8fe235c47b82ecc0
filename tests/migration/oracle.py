"""Decides what an import must store, from what v2.2.5 itself read from each directory before it was damaged."""

import functools
import json
import struct
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from compare import COMMAND_SUFFIX
from damage import Disk, Fate
from recorder import Reads
from servers import PERSON
from workload import DESK, FLAGS

LISTS = {"Subscriber": "subscribers", "Denylist": "denylist", "Allowlist": "allowlist"}
MESSAGE_FIELDS = ("client_msg_no", "message_id", "from_uid", "setting", "expire", "topic", "timestamp", "payload")
UNDERFLOW = 2**64 - 1
# v2.2.5 applies these after the other commands of a batch.
DEFERRED = ("CMDAddOrUpdateUserConversations", "CMDAddOrUpdateConversationsBatchIfNotExist")

# By the kind of row, followed by its identity. None means absent.
Key = tuple[Any, ...]
Rows = dict[Key, Any]


def channel_of(row: dict[str, Any]) -> tuple[str, int]:
    return row.get("channel_id", row.get("channelId", "")), row.get("channel_type", row.get("channelType", 0))


def message_row(channel: tuple[str, int], message: dict[str, Any]) -> Rows:
    # v2.2.5 zeroes the first header of a page.
    header = sorted(message["header"].items()) if message["message_seq"] > 1 else []
    return {("message", channel, message["message_seq"]): (*(message.get(name) or None for name in MESSAGE_FIELDS), *header)}


def effect(command: str, data: Any, rows: Rows) -> Rows:
    """The rows that a slot command writes."""
    channel, uid = (channel_of(data), data.get("uid")) if isinstance(data, dict) else (None, None)
    present = "Add" in command or None
    for word, name in LISTS.items():
        if word in command:
            keys = (key for key in rows if key[:2] == (name, channel))
            return dict.fromkeys(keys if command == f"RemoveAll{word}" else ((name, channel, u) for u in data["uids"] or []), present)
    match command:
        case "AddDevice" | "UpdateDevice":
            return {("device", uid, data.get("device_flag", 0)): (data.get("token", ""), data.get("device_level", 0))}
        case "AddChannelInfo" | "UpdateChannelInfo":
            return {("flags", channel): tuple(flag for flag in FLAGS if data.get(flag)) or None}
        case "SystemUIDsAdd" | "SystemUIDsRemove":
            return {("system account", name): present for name in data}
        case "AddOrUpdateConversations" | "AddOrUpdateUserConversations" | "AddOrUpdateConversationsBatchIfNotExist":
            put = {("read", r["uid"], channel_of(r)): r.get("readed_to_msg_seq", 0) for r in (data["conversations"] if uid else data)}
            return {key: seq for key, seq in put.items() if rows.get(key) is None or "IfNotExist" not in command}
        case "DeleteConversation":
            return {("read", uid, channel): None, ("deleted", uid, channel): None}
        case "UpdateConversationDeletedAtMsgSeq":
            return {} if rows.get(("read", uid, channel)) is None else {("deleted", uid, channel): data["deletedAtMsgSeq"] or None}
        case "UpdateConversationIfSeqGreater":
            return {("acknowledged", uid, channel): max(data["readToMsgSeq"], rows.get(("acknowledged", uid, channel), 0))}
        case "AppendMessageEvent":
            return {("substream", channel, data["client_msg_no"], data["event_key"]): data["event_id"]}
        case "AddUser" | "UpdateUser" | "ChannelClusterConfigSave":
            return {}
    raise NotImplementedError(command)


def target_rows(reads: Reads, tokens: dict[int, str]) -> Rows:
    rows: Rows = {}
    for read in reads:
        body = read["body"]
        for i, row in enumerate(read["response"] or []):
            match read["path"]:
                case "/user/systemuids":
                    rows["system account", row] = True
                case "/migrate/devices/read":
                    rows["device", row["uid"], row["device_flag"]] = tokens.get(row["token_digest"], "unknown"), row["device_level"]
                case "/migrate/conversations/read":
                    rows["read", row["uid"], channel_of(row)] = row["readed_to_msg_seq"]
                    rows["deleted", row["uid"], channel_of(row)] = row["deleted_to_msg_seq"] or None
                case "/migrate/channels/read":
                    channel = channel_of(body["channels"][i])
                    rows["flags", channel] = tuple(flag for flag in FLAGS if (row["flags"] or {}).get(flag)) or None
                    rows |= {(name, channel, uid): True for name in LISTS.values() for uid in row[name]}
                case "/migrate/stream/read":
                    rows["substream", channel_of(body), body["client_msg_no"], row["event_key"]] = row["event_id"]
                case _:
                    for message in row["messages"]:
                        rows |= {} if message.get("is_deleted") else message_row(channel_of(body["channels"][0]), message)
    return {key: value for key, value in rows.items() if value is not None}


@dataclass(eq=False)
class Replica:
    """One directory's history of a channel, log of a slot, or tables as the result of such a log."""

    kind: str
    # A channel or a slot.
    subject: Any
    directory: Path
    database: str
    # The IDs of its messages or entries, as they are stored.
    ids: list[bytes]
    # Each row's successive values, with the number of entries after which it has them.
    values: dict[Key, list[tuple[int, Any]]]
    # Earlier values that the tables hold, or may hold, instead of the last.
    outdated: dict[Key, set[Any]] = field(default_factory=dict)

    def values_from(self, key: Key, count: int) -> set[Any]:
        values = [(0, None), *self.values.get(key, [])]
        return {[value for n, value in values if n <= count][-1], *(value for n, value in values if n > count)}

    def conflicts_with(self, other: Replica) -> bool:
        return self.ids[: len(other.ids)] != other.ids[: len(self.ids)]


def channel_database(name: str, kind: int) -> str:
    """Of two shards, FNV chooses by the parity of the bytes."""
    return f"db/wukongimdb/shard00{(1 + sum(f'{name}-{kind}'.encode())) % 2}"


def slot_database(slot: int) -> str:
    """FNV-1 of one digit. v2.2.5 has eight shards, whatever db.slotShardNum says."""
    return f"cluster/logdb/shard00{(0x811C9DC5 * 0x01000193 ^ ord(str(slot))) % 8}"


def was_emptied(directory: Path) -> bool:
    """The stage `emptied` empties the last node."""
    return directory == max(directory.parent.glob("emptied-?"), default=None)


def outdated_values(values: dict[Key, list[tuple[int, Any]]], entries: list[Any], stored: dict[Key, set[Any]]) -> dict[Key, set[Any]]:
    """The conversations in tables need not be the result of their log, because v2.2.5 reorders a batch."""
    found = {}
    for key, changes in values.items():
        history = [None, *(value for _, value in changes)]
        if key[0] == "read":
            held = [n for n, value in enumerate(history) if value in stored.get(key, {None})]
            found[key] = set(history[held[-1] :] if held else [])
            # v2.2.5 does not list deletion positions. It drops one that it applies before the row's creation.
            absences = zip(history, changes, strict=False)
            if any(before is None and entries[n - 1]["cmd"] in DEFERRED for before, (n, _) in absences):
                found["deleted", *key[1:]] = {None}
    return found


@functools.cache
def placements(directory: Path) -> tuple[dict[tuple[str, int], tuple[int, list[int]]], int]:
    """Each channel's last placement in a node's logs, as an entry ID and node IDs, and the ID of the newest entry. IDs start with a time."""
    entries = [entry for log in json.loads(directory.with_suffix(".json").read_text())["logs"] for entry in log]
    placed = ((int(entry["id"]), json.loads(entry["data"])) for entry in entries if entry["cmd"] == "CMDChannelClusterConfigSave")
    return {channel_of(data): (number, data["replicas"]) for number, data in placed}, max(int(entry["id"]) for entry in entries)


@functools.cache
def replicas(directory: Path) -> list[Replica]:
    contents, found = json.loads(directory.with_suffix(".json").read_text()), []
    for (name, number), messages in contents["histories"]:
        values = {key: [(n, value)] for n, m in enumerate(messages, 1) for key, value in message_row((name, number), m).items()}
        ids = [struct.pack(">Q", message["message_id"]) for message in messages]
        found.append(Replica("history", (name, number), directory, channel_database(name, number), ids, values))
    stored: dict[Key, set[Any]] = defaultdict(set)
    for row in contents["conversations"]:
        stored["read", row["uid"], channel_of(row)].add(row["readed_to_msg_seq"])
    for kind in ("logs", "tables"):
        for slot, entries in enumerate(contents[kind]):
            rows: Rows = {}
            values = {}
            for n, entry in enumerate(entries, 1):
                for key, value in effect(entry["cmd"].removeprefix("CMD"), json.loads(entry["data"]), rows).items():
                    rows[key] = value
                    values.setdefault(key, []).append((n, value))
            ids = [struct.pack(">QQ", int(entry["id"]), entry["index"]) for entry in entries]
            if kind == "logs":
                found.append(Replica(kind, slot, directory, slot_database(slot), ids, values))
            else:
                found.append(Replica(kind, slot, directory, "db", ids, values, outdated_values(values, entries, stored)))
    return [replica for replica in found if replica.ids]


class Oracle:
    def __init__(self, disks: list[Disk]) -> None:
        self.disks = {replica: disk for disk in disks for replica in replicas(disk.original)}
        self.peers: dict[Any, list[Replica]] = defaultdict(list)
        # Every value that a row has ever had.
        self.known: dict[Key, set[Any]] = defaultdict(set)
        for replica in self.disks:
            self.peers[replica.subject].append(replica)
            for key in replica.values:
                self.known[key] |= replica.values_from(key, 0)
        # Damage can undo the truncation by an emptied leader, and so restore what the node had before.
        for disk in disks:
            stage, _, node = disk.original.name.rpartition("-")
            for replica in replicas(disk.original.with_name(f"healthy-{node}")) if stage == "emptied" else []:
                for key in replica.values if replica.kind == "history" and not disk.is_intact(replica.database) else []:
                    self.known[key] |= replica.values_from(key, 0)

    def is_complete(self, everything: list[Path]) -> bool:
        """Whether nothing conflicts, and undamaged databases have all logs and histories of these directories."""
        intact = {r for r, disk in self.disks.items() if r.kind != "tables" and disk.is_intact(r.database)}
        wanted = [*self.disks, *(replica for directory in everything for replica in replicas(directory))]
        return (
            any(disk.is_intact("cluster/config") for disk in self.disks.values())
            and not any(a.conflicts_with(b) for a in self.disks for b in self.peers[a.subject])
            and all(any(b in intact and b.ids[: len(a.ids)] == a.ids for b in self.peers[a.subject]) for a in wanted)
        )

    def undecided_channels(self, count: int) -> set[tuple[str, int]]:
        """The placed channels of which the files cannot show that they have no messages, in a cluster of this size.

        That takes an undamaged database of one of the channel's replicas, from after the placement.
        Unless every node is a replica, it also takes that node's logs, because nothing else identifies a directory.
        """
        disks = set(self.disks.values())
        placed = sorted((item for disk in disks for item in placements(disk.original)[0].items()), key=lambda item: item[1])

        def shows_empty(disk: Disk, channel: tuple[str, int], entry: int, nodes: list[int]) -> bool:
            is_replica = int(disk.original.name.rpartition("-")[2]) in nodes and (len(nodes) == count or disk.is_intact("cluster"))
            return is_replica and disk.is_intact(channel_database(*channel)) and placements(disk.original)[1] >= entry

        empty = {channel: placement for channel, placement in placed if not self.peers[channel]}
        return {channel for channel, placement in empty.items() if not any(shows_empty(disk, channel, *placement) for disk in disks)}

    def required(self, replica: Replica, status: int) -> Iterator[tuple[Key, set[Any]]]:
        """The values that this replica permits for its rows: its own, or later ones."""
        disk, peers = self.disks[replica], self.peers[replica.subject]
        rivals = [peer for peer in peers if peer.directory != replica.directory and peer.conflicts_with(replica)]
        if status and any(replica.kind == "tables" or len(rival.ids) >= len(replica.ids) for rival in rivals):
            return
        if replica.kind == "tables":
            fates = [Fate.SAFE if disk.is_intact("db") else Fate.LOST] * len(replica.ids)
        else:
            fates = disk.fates(replica.database, replica.ids)
        if not status:
            # A surviving entry proves that all before it existed.
            count = max((n for n, fate in enumerate(fates, 1) if fate >= Fate.HELD), default=0)
        elif rivals and min(fates) < Fate.SAFE:
            return
        elif replica.kind == "history":
            yield from ((key, {value}) for key, [(n, value)] in replica.values.items() if fates[n - 1] == Fate.SAFE)
            return
        else:
            count = next((n for n, fate in enumerate(fates) if fate < Fate.SAFE), len(fates))
        # A log that was deleted or overwritten contradicts its own node's tables, which are what that node served.
        own = [p for p in peers if p.directory == replica.directory and p.conflicts_with(replica) and (status or p.kind == "tables")]
        # Tables record no removals, and those of an emptied node also lack rows that were never removed.
        hides_removals = status and replica.kind == "tables" and was_emptied(replica.directory)
        for key, values in replica.values.items():
            if hides_removals and values[-1][1] is None and key[0] != "flags":
                continue
            # A change of a conversation also counts after a gap.
            last = max([count, *(n for n, _ in values if key[0] in ("read", "deleted") and fates[n - 1] == Fate.SAFE)])
            if values[0][0] <= last:
                later = [peer for peer in peers if peer.ids[:last] == replica.ids[:last]]
                permitted = {value for peer in later for value in peer.values_from(key, last)} | replica.outdated.get(key, set())
                if last > count and key[0] == "read" and (lowest := min(permitted - {None}, default=None)) is not None:
                    # The gap may hide the removal that let this entry lower the position.
                    permitted |= {seq for seq in self.known[key] - {None} if seq > lowest}
                yield key, permitted | {peer.values[key][-1][1] for peer in own if key in peer.values}

    def matches(self, key: Key, permitted: set[Any], rows: Rows) -> bool:
        value = rows.get(key)
        if value in permitted:
            return True
        match key:
            case "acknowledged", uid, channel:
                return bool(rows.get(("read", uid, channel), UNDERFLOW) >= min(permitted))
            case "read", uid, (name, kind) if value is not None:
                # The importer infers the conversations that v2.2.5 may not have flushed.
                # If a stored one is lost, it does the same. `violations` still requires any value that survives.
                is_new_chat = kind in (PERSON, DESK[1]) and self.known[key] <= permitted | {None}
                is_inferred = value == 0 and (is_new_chat or name.endswith(COMMAND_SUFFIX))
                is_acknowledged = value in self.known["acknowledged", uid, (name, kind)] and value >= min(seq or 0 for seq in permitted)
                return UNDERFLOW in permitted or is_acknowledged or (is_inferred and None in permitted)
            case "deleted", uid, channel if value is None:
                # Whether the row itself must survive depends on its read position.
                return ("read", uid, channel) not in rows
            case "substream", channel, number, _ if value is None:
                # A stream is reachable only through its message.
                return not any(other[:2] == ("message", channel) and row[0] == number for other, row in rows.items())
        return False

    def violations(self, rows: Rows, status: int) -> Iterator[str]:
        for key, value in rows.items():
            if not self.matches(key, self.known[key] | {None}, rows):
                yield f"invented: {key} is {value}"
        for replica in self.disks:
            for key, permitted in self.required(replica, status):
                if not self.matches(key, permitted, rows):
                    yield f"lost: {key} is {rows.get(key)}, but {replica.directory.name} has {permitted} in its {replica.kind}"
