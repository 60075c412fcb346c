"""Records and judges the history of faults.py. To judge a kept one again: faults_history.py HISTORY

Each line is a JSON array of the time, an event and its values. A flow is the numbered messages of one publisher.
"""

import json
import math
import sys
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import Any

# The queues that must deliver each confirmed message of a flow.
FLOWS = {
    "steady": ["steady"],
    "direct": ["ordered"],
    "topic": ["ordered", "shared"],
    "tx": ["left", "right"],
    "rejected": ["rejected", "dead"],
    "exclusive": ["exclusive"],
    "celery": ["celery"],
}
# Each has one consumer, which never reconnects or is a single active consumer. Otherwise, a new connection may
# overtake the messages that the lost one still holds.
ORDERED = {"steady", "ordered", "left", "exclusive"}
# A client on a busy machine may notice a closed connection this long after its broker has recovered.
NOTICE_SECONDS = 3


def record(file: Path, *event: object) -> None:
    """Appends an event in one write, so that threads and processes can share the file."""
    with open(file, "ab", buffering=0) as history:
        history.write(json.dumps([round(time.time(), 3), *event]).encode() + b"\n")


class History:
    def __init__(self, file: Path) -> None:
        self.file, self.position = file, 0
        self.counts: Counter[str] = Counter()
        # By event and flow.
        self.numbers: defaultdict[tuple[str, str], set[int]] = defaultdict(set)
        # By queue and flow, in the order of first deliveries.
        self.delivered: defaultdict[tuple[str, str], dict[int, None]] = defaultdict(dict)
        self.hit_until: dict[int, float] = {}
        self.disconnects: list[str] = []

    def read(self) -> "History":
        """Applies the complete lines that are new."""
        with open(self.file, "rb") as lines:
            lines.seek(self.position)
            for line in lines.read().split(b"\n")[:-1]:
                self.position += len(line) + 1
                self.apply(*json.loads(line))
        return self

    def apply(self, at: float, *event: Any) -> None:
        self.counts[event[0]] += 1
        match event:
            case ("sent" | "confirmed" | "rolled back" as kind, flow, number):
                self.numbers[kind, flow].add(number)
            case ("delivered", flow, number, queue):
                self.counts["repeated"] += number in self.delivered[queue, flow]
                self.delivered[queue, flow].setdefault(number)
            case ("hit", broker):
                self.hit_until[broker] = math.inf
            case ("recovered", broker):
                self.hit_until[broker] = at + NOTICE_SECONDS
            case ("disconnected", client, broker, error) if at > self.hit_until.get(broker, 0):
                self.disconnects.append(f"{client} lost broker {broker}, which was not hit, at {at}: {error}")

    def last(self, event: str, flow: str) -> int:
        return max(self.numbers[event, flow], default=-1)

    def has_passed(self, flow: str, number: int) -> bool:
        """Checks that a later message is confirmed, and that each queue of the flow has delivered a later one."""
        delivered = (max(self.delivered[queue, flow], default=-1) for queue in FLOWS[flow])
        return min(self.last("confirmed", flow), *delivered) > number

    def missing(self) -> Iterator[str]:
        """Yields the violations that further deliveries can resolve."""
        for flow, queues in FLOWS.items():
            for queue in queues:
                if lost := self.numbers["confirmed", flow].difference(self.delivered[queue, flow]):
                    yield f"{queue} has not delivered {len(lost)} confirmed messages of {flow}: {sorted(lost)[:10]}"
        if halves := self.delivered["left", "tx"].keys() ^ self.delivered["right", "tx"].keys():
            yield f"transactions reached only one queue: {sorted(halves)[:10]}"

    def violations(self) -> Iterator[str]:
        """Yields the violations that are final."""
        yield from self.disconnects
        for (queue, flow), delivered in self.delivered.items():
            allowed = self.numbers["sent", flow] - self.numbers["rolled back", flow] if queue in FLOWS[flow] else set()
            if surplus := delivered.keys() - allowed:
                yield f"{queue} delivered messages of {flow} that were rolled back or not for it: {sorted(surplus)[:9]}"
            firsts = [it for it in delivered if it in self.numbers["confirmed", flow]] if queue in ORDERED else []
            if swaps := [(one, two) for one, two in zip(firsts, firsts[1:]) if one > two]:
                yield f"{queue} delivered {flow} out of order: {swaps[:10]}"


if __name__ == "__main__":
    kept = History(Path(sys.argv[1])).read()
    sys.exit("\n".join([*kept.missing(), *kept.violations()]) or 0)
