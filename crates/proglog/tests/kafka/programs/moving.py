"""Moves a partition between two of three nodes, so that its new replicas need a snapshot.

Release fa46388 lacks AlterPartitionReassignments, so the replicas change by leader transfers and replication.factor.
"""

import json
import subprocess
from contextlib import closing
from http.client import HTTPConnection

from cluster import wait_for

NODES = {1, 2, 3}


class MovingPartition:
    """The only partition of a new topic. `inspector` is a program lsfs that reads the files of all nodes."""

    def __init__(self, cluster, topic, inspector):
        self.cluster, self.topic, self.inspector, self.start_offset = cluster, topic, inspector, 0
        self.id = self.call("POST", "/v1/topics", {"name": topic, "partitions": 1})["id"]

    def call(self, method, path, body=None):
        with closing(HTTPConnection("127.0.0.1", self.cluster.nodes.ports[0], timeout=60)) as connection:
            connection.request(method, path, body and json.dumps(body), {"Content-Type": "application/json"})
            response = connection.getresponse()
            text = response.read()
        assert response.status < 300, (method, path, response.status, text)
        return json.loads(text or "null")

    def status(self):
        return next(it for it in self.call("GET", "/v1/cluster/partitions")["partitions"] if it["topic"] == self.topic)

    def until(self, what, condition):
        assert wait_for(condition, 90), f"{self.topic}: timed out until {what}: {self.status()}"

    def folder(self, node):
        return self.cluster.folder / f"n{node}/topics/{self.topic}-{self.id}/0"

    def log(self, node):
        """The node's Raft log; empty if its files change during the inspection."""
        done = subprocess.run([self.inspector, "inspect", "--json", self.folder(node)], capture_output=True, timeout=60)
        return json.loads(done.stdout) if done.returncode == 0 else {}

    def has_voters(self, nodes):
        status = self.status()
        assert not any(replica["differs"] for replica in status["replicas"]), status
        voters = {replica["node"] for replica in status["replicas"] if replica["role"] in ("leader", "voter")}
        return voters == nodes and status["leader"] and not status["is_changing"]

    def replicate_on(self, nodes):
        self.call("PATCH", f"/v1/topics/{self.topic}", {"settings": {"replication.factor": str(len(nodes))}})
        self.until(f"the voters are {nodes}", lambda: self.has_voters(nodes))

    def shrink_to(self, node):
        def leads():
            # Old releases choose the preferred leaders again at each change of the metadata.
            self.call("POST", "/v1/cluster/transfer", {"topic": self.topic, "partition": 0, "node": str(node)})
            return self.status()["leader"] == node

        self.until(f"node {node} leads", leads)
        self.replicate_on({node})
        self.until("the other replicas are deleted", lambda: not any(self.folder(it).exists() for it in NODES - {node}))

    def purge(self, node):
        self.start_offset = self.call("POST", f"/v1/topics/{self.topic}/trim", {"partition": 0})["start_offset"]
        return self.log(node).get("purged")

    def move(self, source, target):
        self.until("all nodes vote", lambda: self.has_voters(NODES))
        self.shrink_to(source)
        # No node has the first entries after this, so the others cannot catch up from the log.
        self.until("the start of the log is purged", lambda: self.purge(source))
        self.replicate_on(NODES)
        self.until("all nodes have a snapshot", lambda: all(self.log(node).get("snapshot") for node in NODES))
        self.shrink_to(target)
        self.replicate_on(NODES)
