"""What of a tool's output must be equal, and where lsfs differs by design."""

import re
from collections import namedtuple

# With the exit status and a pattern of the output that lsfs must give.
Design = namedtuple("Design", "reason status pattern")

READ_ONLY = Design("settings of brokers are read-only", 1, "InvalidRequestException")
FEATURES = Design(
    "there are three features, at fixed levels",
    0,
    r"\AFeature: group.version .*FinalizedVersionLevel: 1 .*\nFeature: share.version .*Level: 1 .*\n"
    r"Feature: transaction.version .*Level: 2 .*\n\Z",
)
FIXED_LEVELS = Design(FEATURES.reason, 1, "Can not downgrade group.version")


def lines(text):
    """The lines in any order, without random ids. Of an error only the class counts, since its words are a server's."""
    if errors := re.findall(r"kafka\.common\.errors\.(\w+)", text):
        return sorted(set(errors)) + sorted(re.findall(r"partition: \S+ low_watermark: \d+", text))
    text = re.sub(r"(TopicId:|Cluster ID:) \S+", r"\1 ID", text)
    text = re.sub(r"(?m)^\d\d:\d\d:\d\d\.\d+ \[.*?\]", "", text)
    text = re.sub(r"Isr: ([\d,]+)", lambda found: f"Isr: {sorted(found[1].split(','))}", text)
    return sorted(line.strip() for line in text.splitlines() if line.strip())


def without(pattern):
    return lambda text: lines(re.sub(pattern, "", text))


def only(pattern):
    """None, if nothing matches, fails the comparison."""
    return lambda text: sorted(re.findall(pattern, text)) or None
