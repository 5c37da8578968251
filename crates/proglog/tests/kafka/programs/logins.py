#!/usr/bin/env python3
"""Java, librdkafka and franz-go authenticate in every way through a load balancer, while three nodes restart in turn.

It needs what once.py needs, the package cryptography, openssl, and permission to make network namespaces. Each node has
a namespace, and speaks plaintext on the inner network. The clients have another, and reach only the balancer.

A client is called LIBRARY-LOGIN, as are its user, certificate file, topic and group. It writes 1, 2, 3 and so on, reads
them back, and ends if a write fails. It gets LOGINS, PASSWORD and TOKEN_URL as variables, and prints:

    CLIENT acked|consumed PARTITION OFFSET NUMBER
    CLIENT reauth|auth-failed
"""

import os
import subprocess
import sys
import time
from collections import defaultdict
from functools import partial

import issuer
from cluster import HERE, PARTITIONS, Cluster, background, brokers, given, three_nodes, wait_for
from confluent_kafka import Consumer, KafkaError, TopicPartition
from confluent_kafka.admin import AdminClient, ScramCredentialInfo, ScramMechanism, UserScramCredentialUpsertion
from network import Host, add_bridge, balance, enter_own_network

sys.path.append(str(HERE.parent))
from comparison.certificates import Authority  # noqa: E402

NODES, ADMIN, BALANCER, OUTSIDER = ["10.80.0.1", "10.80.0.2", "10.80.0.3"], "10.80.0.9", "10.81.0.1", "10.81.0.2"
# The outer listener of each node, and the balancer's port for all of them. The next three lead to one node each.
TLS_PORT = 9093
LIBRARIES = ["java", "librdkafka", "franz"]
LOGINS = ["mtls", "scram-sha-256", "scram-sha-512", "plain", "oauthbearer"]
OUTER_CLIENTS = [f"{library}-{login}" for library in LIBRARIES for login in LOGINS]
CLIENTS = [*OUTER_CLIENTS, "librdkafka-plaintext"]
PASSWORD = "only-for-this-test"
PATIENCE = 120


class BalancedCluster(Cluster):
    def start_nodes(self, flags):
        add_bridge("inner", ADMIN)
        add_bridge("outer", BALANCER)
        self.outside, self.authority = Host(self, "outer", OUTSIDER), Authority(self.folder)
        self.outside.call(issuer.serve)
        policy = f"p, anonymous, *, admin\np, anonymous, *, admin@{OUTSIDER}, deny\n"
        (self.folder / "policy.csv").write_text(policy)
        pem, nodes = self.authority.server(BALANCER), brokers.Brokers(self.folder, [])
        nodes.address = ",".join(f"{address}:8400" for address in NODES)
        balance((BALANCER, TLS_PORT), [(address, TLS_PORT) for address in NODES])
        for number, address in enumerate(NODES, 1):
            host = Host(self, "inner", address)
            host.call(issuer.serve)
            balance((BALANCER, TLS_PORT + number), [(address, TLS_PORT)])
            listener = f"name=outer,bind={address}:{TLS_PORT},advertise={BALANCER}:{TLS_PORT + number},tls=on"
            listener += f",cert={pem},key={pem},ca=ca.pem,auth=mtls+scram+plain+oauthbearer,proxy-protocol=true"
            command = [*host.enter, self.program, "up", "--data-dir", f"n{number}", "--node-name", f"n{number}"]
            command += ["--bind-addr", f"{address}:8401", "--insecure", "--acl-policy-file", "policy.csv"]
            command += ["--start-join-addrs", f"{NODES[0]}:8401"] if number > 1 else []
            nodes.commands.append([*command, "--listener", listener, *flags])
        for node in range(len(NODES)):
            nodes.start(node)
        return nodes

    def lsfs(self, *words):
        command = [self.program, *words, "--server", self.address]
        done = subprocess.run(command, text=True, capture_output=True, timeout=2 * PATIENCE)
        assert done.returncode == 0, f"{' '.join(words)}: {done.stdout}{done.stderr}"

    def wait_until_in_sync(self):
        self.lsfs("cluster", "status", "--wait", str(PATIENCE), "--nodes", str(len(NODES)))

    def admit(self, client):
        """The right to write holds only for the address in the balancer's PROXY header."""
        principal = client
        if client.endswith("mtls"):
            self.authority.client(client, f"/O=Acme/CN={client}")
            principal = f"CN={client},O=Acme"
        elif not client.endswith("oauthbearer"):
            mechanism = ScramMechanism["SCRAM_SHA_512" if client.endswith("512") else "SCRAM_SHA_256"]
            user = UserScramCredentialUpsertion(client, ScramCredentialInfo(mechanism, 4096), PASSWORD.encode())
            admin = AdminClient({"bootstrap.servers": self.address})
            admin.alter_user_scram_credentials([user])[client].result(PATIENCE)
        self.lsfs("proglog", "acl", "add", principal, client, f"produce@{OUTSIDER},consume")
        self.lsfs("proglog", "acl", "add", principal, f"group:{client}", "consume")

    def restart(self, node):
        self.nodes.processes[node].terminate()
        assert self.nodes.processes[node].wait(PATIENCE) == 0, f"node {node + 1} has not stopped cleanly"
        self.nodes.start(node)
        self.wait_until_in_sync()

    def read_all(self):
        """The partition, offset and number of all records by topic, as a new reader on the inner network finds them."""
        settings = {"group.id": "checking", "enable.auto.commit": False, "enable.partition.eof": True}
        reader, stored = Consumer({"bootstrap.servers": self.address, **settings}), defaultdict(list)
        unread = {(client, partition) for client in CLIENTS for partition in PARTITIONS}
        reader.assign([TopicPartition(*each, 0) for each in unread])
        while unread:
            record = reader.poll(PATIENCE)
            assert record is not None, f"{unread} cannot be read to the end"
            if record.error():
                assert record.error().code() == KafkaError._PARTITION_EOF, record.error()
                unread.discard((record.topic(), record.partition()))
            else:
                stored[record.topic()].append((record.partition(), record.offset(), int(record.value())))
        reader.close()
        return stored


class Trial:
    def __init__(self, cluster):
        self.cluster, self.programs, self.threads, self.reports = cluster, {}, [], defaultdict(list)
        librdkafka = [sys.executable, "-B", HERE / "rdkafka_logins.py"]
        commands = [cluster.compile("Logins"), librdkafka, [given("GO_CLIENTS"), "franz-logins"]]
        for library, command in zip(LIBRARIES, commands, strict=True):
            self.start(library, [*cluster.outside.enter, *command, f"{BALANCER}:{TLS_PORT}"], LOGINS)
        self.start("inner", [*librdkafka, cluster.address], ["plaintext"])

    def start(self, name, command, logins):
        variables = {"LOGINS": " ".join(logins), "PASSWORD": PASSWORD, "TOKEN_URL": f"{issuer.URL}/token"}
        self.programs[name] = self.cluster.spawn(name, command, env=os.environ | variables)
        self.threads.append(background(partial(self.listen, self.programs[name])))

    def listen(self, program):
        for client, activity, *record in map(str.split, program.stdout):
            self.reports[client, activity].append(tuple(map(int, record)))

    def until(self, what, clients, is_done):
        def ended():
            return [name for name, program in self.programs.items() if program.poll() is not None]

        began = time.monotonic()
        if not wait_for(lambda: ended() or all(map(is_done, clients)), PATIENCE) or ended():
            for name in ended() or self.programs:
                self.cluster.show_log(name)
            sys.exit(f"FAILED {what}: ended {ended()}, waiting for {[one for one in clients if not is_done(one)]}")
        print(f"{what}: {time.monotonic() - began:.0f} s")

    def go_on(self, what):
        """Until each client has read all its numbers, up to some in each partition that it has yet to write."""
        ends = {client: len(self.reports[client, "acked"]) + 3 * len(PARTITIONS) for client in CLIENTS}

        def has_read(client):
            acked = self.reports[client, "acked"][: ends[client]]
            return len(acked) == ends[client] and set(acked) <= set(self.reports[client, "consumed"])

        self.until(what, CLIENTS, has_read)

    def outlive_tokens(self):
        """While all nodes are up, clients renew their sessions on open connections, and no attempt fails."""
        clients, expiry = [f"{library}-oauthbearer" for library in LIBRARIES], time.time() + issuer.TOKEN_SECONDS
        for client in clients:
            self.reports[client, "reauth"].clear()
            self.reports[client, "auth-failed"].clear()
        self.until("re-authentication", clients, lambda one: self.reports[one, "reauth"] and time.time() > expiry)
        self.go_on("with new tokens")
        failed = [client for client in clients if self.reports[client, "auth-failed"]]
        assert not failed, f"{failed} have failed to authenticate"

    def check(self):
        for program in self.programs.values():
            program.stdin.close()
            assert program.wait(PATIENCE) == 0, f"{program.args} has failed"
        for thread in self.threads:
            thread.join()
        stored = self.cluster.read_all()
        for client in CLIENTS:
            for activity in "acked", "consumed":
                lost = set(self.reports[client, activity]) - set(stored[client])
                assert not lost, f"{client} has {activity} what is not stored at that offset: {sorted(lost)}"
            numbers = [(partition, number) for partition, _, number in sorted(stored[client])]
            assert numbers == sorted(set(numbers)), f"{client} has records twice or out of order: {numbers}"
            print(f"{client}: each of {len(self.reports[client, 'acked'])} acknowledged records is stored once")


def run(cluster):
    cluster.wait_until_in_sync()
    for client in OUTER_CLIENTS:
        cluster.admit(client)
    for client in CLIENTS:
        cluster.create(client)
    trial = Trial(cluster)
    trial.go_on("the start")
    trial.outlive_tokens()
    for node in range(len(NODES)):
        cluster.restart(node)
        trial.go_on(f"after the restart of node {node + 1}")
    trial.outlive_tokens()
    trial.check()


if __name__ == "__main__":
    enter_own_network()
    with three_nodes("--oidc-issuer", issuer.URL, "--oidc-audience", issuer.AUDIENCE, kind=BalancedCluster) as nodes:
        run(nodes)
