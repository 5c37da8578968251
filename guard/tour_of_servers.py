"""A cluster of two nodes and a server of files, on loopback: their commands, routes, metrics and settings."""

import json
import socket
import struct
from contextlib import ExitStack

from children import SECONDS, wait_for
from tour import UNKNOWN, Server, Tour, expected_names, values
from tour_of_directories import look_at

ADDRESS = r"127\.0\.0\.1:\d+"
RECORDS = b'k:{"status": 503}\n\xff:\xff\n' * 5
OBSERVERS = {
    "analytics": "",
    "alerts": 'rules = [{ name = "error", match = "status >= 500" }]',
    "backup": 'dir = "observed"',
    "metrics": 'by = "status"',
}
PEER_TLS = "--peer-tls-cert-file tls/node.pem --peer-tls-key-file tls/node-key.pem --peer-tls-ca-file tls/ca.pem"


def settings(tour: Tour) -> None:
    listing = tour.parts["settings"]
    for setting in values(tour.run("lsfs config", "--json")):
        listing.add(f"key {setting.get('key')}")
        if setting.get("variable"):
            listing.add(f"key {setting.get('key')} variable: {setting['variable']}")
    observer = '[observers.o]\ntopic = "t"\n'
    files = {
        "[cache.l2]": f"[cache.l2]\n{UNKNOWN} = 1",
        "cache.l2.backend": f'cache.l2.backend = "{UNKNOWN}"',
        "s3.engine": f's3.engine = "{UNKNOWN}"',
        "[[mount]]": f"[[mount]]\n{UNKNOWN} = 1",
        "observers.*.rules": f'{observer}kind = "alerts"\nrules = [{{ {UNKNOWN} = 1 }}]',
        **{f"observer {kind}": f'{observer}kind = "{kind}"\n{UNKNOWN} = 1' for kind in [*OBSERVERS, "forward"]},
    }
    for subject, text in files.items():
        (tour.folder / "wrong.toml").write_text(text)
        complaint = tour.quietly("lsfs config --config wrong.toml")[2]
        listing.facts.update(f"{subject} takes {{{name}}}" for name in expected_names(complaint))
    tour.run("lsfs config", "--config wrong.toml")


def start_node(tour: Tour, name: str, rest: str, until: ExitStack) -> Server:
    line = f"lsfs up --node-name {name} --data-dir {name} --bind-addr 127.0.0.1:0 --rpc-port 0 --store ./objects"
    node = Server(tour, "node", tour.start(f"{line} {PEER_TLS} {rest}", until=until)(ADDRESS))
    node.wait("/readyz?scope=cluster", "^ok|^ready")
    return node


def topics(tour: Tour, node: Server) -> None:
    tour.run("proglog topic create", "orders --json")
    tour.run("proglog topic create", "orders")
    tour.run("proglog produce", "orders -K : --json", RECORDS)
    tour.run("proglog produce", "orders -K : --dry-run --json", RECORDS)
    tour.run("proglog consume", "orders --group billing --count 2 --json")
    tour.run("proglog group reset", "billing --topic orders --to 1 --json")
    node.ask("POST /v1/topics", {"name": "spare", "partitions": 1, "settings": {"retention.ms": "86400000"}})
    node.ask("PATCH /v1/topics/<spare>", {"settings": {"retention.ms": None}})
    record = {
        "partition": 0,
        "key": {"text": "k"},
        "value": {"base64": "/w=="},
        "headers": [[{"text": "a"}, {"text": "b"}]],
    }
    node.ask("POST /v1/topics/<spare>/records", record)
    tour.run("proglog consume", "spare --json")
    node.ask("GET /v1/topics/<spare>/records/<0>/<0>")
    node.ask("GET /v1/topics/<spare>/records/<0>/<0>/value")
    node.ask("POST /v1/topics/<spare>/trim", {"partition": 0, "before": 1})
    node.ask("POST /v1/topics/<spare>/records", {"records": [{"key": {"text": "k"}, "value": {"json": 1}}]})
    node.ask("POST /v1/topics/<spare>/webhook?key=k", {"any": "body"})
    node.ask("GET /v1/topics/<spare>/search?limit=1", until='"is_done":true')
    node.ask("GET /v1/topics/<spare>/export")
    tour.run("proglog topic trim", "spare --all --dry-run --json")
    tour.run("proglog topic trim", "spare --all --json")
    tour.run("proglog topic alter", "orders --config retention.ms=1d --json")
    tour.run("proglog import", "events spare --json")
    tour.run("proglog bench", "--topic spare --seconds 1 --producers 1 --json")
    node.ask("DELETE /v1/topics/<spare>")
    node.ask("GET /v1/topics/<nothing>")
    tour.run("proglog topic describe", "nothing")
    node.ask("PATCH /v1/groups/<billing>", {"offsets": [{"topic": "orders", "partition": 0, "offset": 2}]})
    tour.run("proglog group reset", "billing --topic orders:0 --shift-by -1 --dry-run --json")
    tour.run("proglog group delete-offsets", "billing --topic orders --dry-run --json")
    tour.run("proglog consume", "orders --group spare --format {offset}")
    node.ask("POST /v1/groups/<spare>/reset", {"topic": "orders", "partitions": [0], "shift_by": -1})
    node.ask("POST /v1/groups/<spare>/delete-offsets", {"topic": "orders"})
    node.ask("DELETE /v1/groups/<spare>")


def observers(tour: Tour, node: Server) -> None:
    for kind in OBSERVERS:
        node.wait(f"/v1/observers/{kind}", '"lag":0,"observed":10,')
        node.ask(f"GET /v1/observers/<{kind}>")
        tour.run("proglog observer describe", f"{kind} --json")
    node.ask("GET /v1/observers")
    tour.run("proglog observer list", "--json")


def topic_tables(tour: Tour, node: Server) -> None:
    node.ask("PATCH /v1/topics/<orders>", {"settings": {"table.enable": "true"}})
    for action in "sync", "rebuild":
        node.ask(f"POST /v1/tables/<orders>/{action}", {})
        tour.run(f"proglog table {action}", "orders --json")
    node.ask("GET /v1/tables")
    node.ask("GET /v1/tables/<orders>")
    node.ask("GET /v1/tables/<orders>/misfits")
    for path in "config", "namespaces", "namespaces/<topics>", "namespaces/<topics>/tables":
        node.ask(f"GET /v1/iceberg/v1/{path}")
    node.ask("GET /v1/iceberg/v1/namespaces/<topics>/tables/<orders>")
    node.ask("GET /v1/topic-settings")
    tour.run("proglog table", "--json")
    tour.run("proglog table list", "--json")
    tour.run("proglog table describe", "orders --json")


def transactions(tour: Tour, node: Server) -> None:
    host, _, port = node.address.partition(":")
    with socket.create_connection((host, int(port)), SECONDS) as link:
        # InitProducerId, for the transactional id `x`.
        link.sendall(struct.pack(">ihhihh1si", 17, 22, 0, 0, -1, 1, b"x", 60_000))
        link.recv(1)
    node.ask("GET /v1/transactions?all=true")
    node.ask("GET /v1/transactions/<x>")
    node.ask("POST /v1/transactions/<x>/abort")
    tour.run("proglog transaction", "--json")
    tour.run("proglog transaction list", "--json")
    tour.run("proglog transaction describe", "x --json")


def schemas(tour: Tour) -> None:
    (tour.folder / "name.avsc").write_text('"string"')
    tour.run("proglog schema register", "names name.avsc --json")
    tour.run("proglog schema check", "names name.avsc --json")
    tour.run("proglog schema", "--json")
    for action in "list", "get", "compatibility", "delete":
        tour.run(f"proglog schema {action}", "names --json")


def watching(tour: Tour, node: Server) -> None:
    with ExitStack() as member:
        tour.start("proglog consume orders --group live --follow", until=member)("503")
        node.wait("/v1/groups/live", r'"partitions":\["')
        node.ask("GET /v1/groups/<live>")
        tour.run("proglog group describe", "live --json")
    node.wait("/v1/lags?group=billing", '"records":8')
    node.wait("/v1/lags?group=billing", r'"hour":\[\[')
    node.wait("/v1/history", "produced_records")
    node.wait("/v1/topics?usage=true", r'"oldest_ms":\d')
    node.wait("/v1/cluster/map", '"orders"')
    for target in """
        /healthz /readyz /metrics /v1/metrics /v1/parts /v1/status /v1/history /v1/cluster /v1/cluster/partitions
        /v1/cluster/map /v1/topics?usage=true /v1/topics/<orders> /v1/topics/<orders>/explain?partition=0&offset=1
        /v1/topics/<orders>/storage /v1/topics/<orders>/timeline /v1/topics/<orders>/offsets?offset=1
        /v1/topics/<orders>/records?offset=0 /v1/storage /v1/lags?group=billing /v1/groups /v1/groups/<billing>
        /v1/keys /v1/keys/<store> /v1/keys/<store>/value?id=YQ /store /console /console/ /console/<index.html>
    """.split():
        node.ask(f"GET {target}")
    node.ask("GET /v1/live", until="produced_records")
    node.ask("GET /v1/topics/<orders>/tail", until="base64")
    node.ask("GET /v1/keys/<store>/changes", until='"key"', then=lambda: tour.quietly("kvs --dir store set e 5"))
    for name in ("status", "servers", "topic", "topic list", "group", "group list", "cluster status", "cluster add"):
        tour.run(f"proglog {name}", "--json")
    tour.run("proglog status --ready", "--json")
    tour.run("proglog topic describe", "orders --json")
    tour.run("proglog group describe", "billing --json")
    tour.run("proglog explain", "orders/0 1 --json")
    tour.run("proglog top", "--once --json")
    tour.run("proglog cluster losses", "--json")
    node.ask("GET /v1/cluster/health")


def access(tour: Tour, node: Server) -> None:
    tour.environment["XDG_CONFIG_HOME"] = str(tour.folder / "config")
    tour.run("proglog profile create", "spare --server 127.0.0.1:1")
    tour.run("proglog profile describe", "spare --json")
    for name in ("profile", "profile list"):
        tour.run(f"proglog {name}", "--json")
    tour.run("proglog user add", "shop --valid-for 1h --json")
    node.ask("POST /v1/users", {"name": "shop", "valid_for_ms": 3_600_000})
    tour.run("proglog user s3-key", "shop --json")
    node.ask("POST /v1/users/<shop>/s3-key")
    tour.run("proglog user list", "--json")
    node.ask("GET /v1/users")
    node.ask("DELETE /v1/users/<shop>/older")
    tour.run("proglog acl add", "anonymous * admin --json")
    node.ask("PATCH /v1/acls", {"add": [{"principal": "shop", "resource": "orders", "action": "produce"}]})
    node.ask("GET /v1/acls")
    tour.run("proglog acl list", "--json")
    tour.run("proglog acl remove", "shop orders produce --json")
    node.ask("DELETE /v1/users/<shop>")
    node.ask("POST /console/session")
    node.ask("PUT /console/token")
    node.ask("DELETE /console/token")


def publish(tour: Tour) -> None:
    (tour.folder / "tree").mkdir()
    for number, name in enumerate(["a", "a", "b"]):
        (tour.folder / "tree" / name).write_text("some bytes " * (number + 1))
        tour.run("seekfs publish", "tree --ns site --json")
    tour.run("seekfs pin", "first --ns site --at 1")
    for name, rest in [
        ("ls", ""),
        ("stat", ""),
        ("stat", "a"),
        ("stat", "nothing"),
        ("versions", ""),
        ("diff", "1"),
        ("pin", ""),
        ("verify", ""),
        ("gc", ""),
    ]:
        tour.run(f"seekfs {name}", f"{rest} --ns site --json".strip())
    tour.run("seekfs ls", "--json")


def files(server: Server) -> None:
    server.ask("GET /blob?ns=site&path=a")
    server.ask("GET /blob?ns=site&path=nothing")
    server.ask("POST /readv?ns=site", [{"path": "a", "off": 0, "len": 4}])
    server.ask("POST /hints?ns=site&ttl=60s&priority=0", [{"path": "b"}])
    for target in "/list?ns=site /advisor?ns=site /v1/files?namespaces=true /v1/files/<site>?versions=true".split():
        server.ask(f"GET {target}")


def file_server(tour: Tour, paths: set[str]) -> None:
    cache = "--cache-l2-segment-path cache --cache-l2-ssd-gib 0.25"
    (tour.folder / "objects/plain").write_text("an object")
    with ExitStack() as serving:
        line = f"seekfs serve --s3-endpoint ./objects --api-development true {cache}"
        server = Server(tour, "seekfs", tour.start(line, until=serving)(ADDRESS))
        server.note_methods(paths)
        files(server)
        for target in "/healthz /readyz /metrics /v1/parts /test_head?key=plain /test_stream?key=plain".split():
            server.ask(f"GET {target}")
        server.note_metrics("/metrics")
    tour.run("seekfs cache stats", f"{cache} --json")


def cluster(tour: Tour, paths: set[str]) -> None:
    tour.run("proglog cert ca", "--out tls")
    tour.run("proglog cert server", "--out tls --name node")
    tables = [f'[observers.{kind}]\nkind = "{kind}"\ntopic = "orders"\n{rest}\n' for kind, rest in OBSERVERS.items()]
    (tour.folder / "node.toml").write_text("".join(tables))
    (tour.folder / "objects").mkdir()
    tour.run("proglog status")
    with ExitStack() as nodes:
        node = start_node(tour, "first", "--config node.toml --keys store=store", nodes)
        tour.environment["PROGLOG_SERVER"] = node.address
        node.note_methods(paths)
        peers = json.loads(node.text("/v1/cluster"))["nodes"][0]["nodes_address"]
        start_node(tour, "second", f"--start-join-addrs {peers}", nodes)
        tour.run("proglog cluster status", "--wait 100 --nodes 2")
        topics(tour, node)
        observers(tour, node)
        publish(tour)
        files(node)
        topic_tables(tour, node)
        tour.run("proglog cluster transfer", "orders/0 first --json")
        node.ask("POST /v1/cluster/transfer", {"topic": "orders", "partition": 0, "node": "first"})
        watching(tour, node)
        transactions(tour, node)
        schemas(tour)
        node.note_metrics("/metrics?by=partition")
        recover = "--from ./objects --data-dir recovered --dry-run --force --json"
        wait_for("the state in the store", lambda: '"orders"' in tour.quietly(f"proglog recover {recover}")[1])
        tour.run("proglog recover", recover)
        access(tour, node)
        tour.run("proglog observer replay", "metrics --from end --json")
        node.ask("PATCH /v1/observers/<metrics>", {"from": "end"})
        node.ask("DELETE /v1/observers/<metrics>")
        node.ask("POST /v1/cluster/damage", {"damage": [], "has_read_store": False})
        node.ask("POST /v1/cluster/rebalance")
        tour.run("proglog cluster rebalance", "--json")
        tour.run("proglog cluster remove", "second --json")
        node.ask("POST /v1/cluster/remove", {"node": "nobody"})
        tour.run("lsfs up", "--data-dir first --bind-addr 127.0.0.1:0 --rpc-port 0")
    tour.environment["PROGLOG_SERVER"] = "127.0.0.1:0"
    look_at(tour, "first")
    tour.run("lsfs inspect", "first/meta --json")
    tour.run("lsfs backup", "first first-backup --json")
    tour.run("proglog fsck", "first")
