"""Checks of the Compose files, the Helm chart and the plain manifest. Run them with .ci/deploy."""

import contextlib
import functools
import http.client
import json
import os
import shutil
import socket
import sys
import threading
from pathlib import Path

import kube
from sandbox import GATEWAY, LSFS, WORK, Load, container, network, run, set_up, start, volume, wait

DEPLOY = Path(__file__).resolve().parent.parent
CHART = DEPLOY / "helm/lsfs"
SECURE = "tls.enabled=true,tls.existingSecret=tls,auth.enabled=true"
EXTERNAL = f"external.enabled=true,external.domain={kube.DOMAIN}"
control_plane = functools.cache(kube.start_control_plane)


def publish(host, port, target):
    """Forwards a port, as Docker does."""
    listener = socket.create_server((host, port))

    def copy(source, sink):
        with contextlib.suppress(OSError):
            while data := source.recv(65536):
                sink.sendall(data)
        with contextlib.suppress(OSError):
            sink.shutdown(socket.SHUT_RDWR)

    def serve():
        while listener.fileno() >= 0:
            with contextlib.suppress(OSError):
                ends = listener.accept()[0], socket.create_connection(target)
                for pair in (ends, ends[::-1]):
                    threading.Thread(target=copy, args=pair, daemon=True).start()

    threading.Thread(target=serve, daemon=True).start()
    return listener


def compose_file(file):
    config = run("docker-compose", "-f", file, "config", "--format=json")
    assert not config.stderr, config.stderr
    services, listeners, commands, probes = json.loads(config.stdout)["services"], [], {}, {}
    for name, service in services.items():
        address, env = network(name, [name]), service["environment"]
        mounts = {each["target"]: volume(each["source"]) for each in service["volumes"]}
        commands[name] = container(name, ["/lsfs", *service["command"]], env, mounts)
        probes[name] = container(name, service["healthcheck"]["test"][1:], env, mounts)
        for port in service["ports"]:
            listeners.append(publish(port["host_ip"], int(port["published"]), (address, port["target"])))

    def healthy(name):
        wait(f"{name} to be healthy", lambda: run(*probes[name], check=False).returncode == 0)

    processes = {name: start(name, *command) for name, command in commands.items()}
    for name in services:
        healthy(name)
    run(LSFS, "topics", "create", "orders", "--partitions=6", "--server=localhost:9092")
    load = Load("kcat", "-b", "localhost:9092")
    load.verify(f"{file.name}, from the host")
    for name in services:
        processes[name].terminate()
        assert processes[name].wait(60) == 0
        processes[name] = start(name, *commands[name])
        healthy(name)
    load.verify(f"{file.name}, restarted")
    load.finish()
    told = run("kcat", "-b", "localhost:9092", "-L").stdout
    assert told.count(" at localhost:909") == len(services), told
    network("client")
    inside = ["nsenter", "--net=/run/netns/client", "kcat", "-b", f"{min(services)}:8400", "-t", "orders"]
    run(*inside, "-P", input="inside\n")
    assert load.acknowledged | {"inside"} <= set(run(*inside, "-C", "-e", "-q").stdout.split())
    print(f"ok: {file.name}, from a container")
    for process in processes.values():
        process.terminate()
        process.wait(60)
    for listener in listeners:
        listener.shutdown(socket.SHUT_RDWR)
        listener.close()


def compose():
    for file in sorted((DEPLOY / "compose").glob("*.yaml")):
        compose_file(file)


def templates():
    control_plane()
    kube.restricted_namespace("dry")
    apply = ["kubectl", "apply", "-n", "dry", "--dry-run=server", "--warnings-as-errors", "-f"]
    template = ["helm", "template", "lsfs", CHART, "--kube-version=1.35.0", "--set"]
    run(*apply, DEPLOY / "kubernetes/lsfs.yaml")
    for values in (
        "replicas=3",
        "replicas=1,podAntiAffinity=soft,storage.storageClass=fast,extraEnv[0].name=A,extraEnv[0].value=b",
        f"{SECURE},{EXTERNAL},replicas=5,rackAwareness.enabled=true,store.url=s3://logs,store.existingSecret=keys",
        f"{EXTERNAL},external.type=NodePort,external.insecure=true,ipv6=true,podAnnotations.a=b",
    ):
        run("helm", "lint", "--strict", CHART, "--kube-version=1.35.0", "--set", values)
        run(*apply, "-", input=run(*template, values).stdout)
    assert "kind: Certificate" in run(*template, "tls.enabled=true,tls.issuerRef.name=ca").stdout
    followers = run(*template, "rackAwareness.enabled=true,rackAwareness.fetchFromFollower=true").stdout
    assert "LSFS_FETCH_FROM_FOLLOWER" in followers
    for values, cause in (
        ("replicas=2", "replicas"),
        ("replica=3", "replica"),
        ("rackAwareness.fetchFromFollower=true", "needs rackAwareness.enabled"),
        ("tls.enabled=true", "exactly one of"),
        ("auth.enabled=true", "need tls.enabled"),
        ("auth.superUsers={User:root}", "need auth.enabled"),
        ("external.enabled=true", "needs external.domain"),
        (EXTERNAL, "could do everything"),
    ):
        assert cause in run(*template, values, check=False).stderr, values
    assert (
        "needs Kubernetes" in run(*template, "rackAwareness.enabled=true", "--kube-version=1.34.0", check=False).stderr
    )
    print("ok: the API server accepts the chart and the manifest as restricted, and bad values are refused")


def helm(namespace, *args, check=True):
    done = run("helm", "upgrade", "--install", "lsfs", CHART, "-n", namespace, *args, check=check)
    assert "warning" not in done.stderr.lower(), done.stderr
    return done


def scaling():
    """TLS, ACLs, racks, a bucket and an external listener, through a rolling update and 3, 5, 3 and 5 nodes."""
    control_plane()
    kube.restricted_namespace("secure")
    certs, bucket = WORK / "certs", WORK / "minio/logs"
    names = f"DNS:*.lsfs-nodes.secure.svc.cluster.local,DNS:*.{kube.DOMAIN}"
    run(LSFS, "cert", "ca", "--out", certs)
    # `lsfs cert server` leaves out clientAuth, which the commands in the pods need.
    request = f"""req -x509 -newkey rsa:2048 -noenc -subj /CN=lsfs -keyout lsfs-key.pem -out lsfs.pem
        -CA ca.pem -CAkey ca-key.pem -addext basicConstraints=CA:FALSE
        -addext extendedKeyUsage=serverAuth,clientAuth -addext subjectAltName={names}"""
    run("openssl", *request.split(), cwd=certs)
    create = ["kubectl", "-n", "secure", "create", "secret", "generic"]
    files = {"tls.crt": "lsfs.pem", "tls.key": "lsfs-key.pem", "ca.crt": "ca.pem"}
    run(*create, "tls", *(f"--from-file={key}={certs / file}" for key, file in files.items()))
    run(*create, "keys", "--from-literal=AWS_ACCESS_KEY_ID=tester", "--from-literal=AWS_SECRET_ACCESS_KEY=test-secret")
    bucket.mkdir(parents=True)
    env = {**os.environ, "MINIO_ROOT_USER": "tester", "MINIO_ROOT_PASSWORD": "test-secret", "MINIO_UPDATE": "off"}
    start("minio", os.environ["MINIO"], "server", bucket.parent, f"--address={GATEWAY}:9000", env=env)
    minio = http.client.HTTPConnection(GATEWAY, 9000, timeout=5)
    wait("MinIO", lambda: kube.request(minio, "GET", "/minio/health/cluster")[0] == 200)
    kubelet = kube.Kubelet("secure")
    racks = "rackAwareness.enabled=true,rackAwareness.podsHaveZoneLabel=true"
    values = f"{SECURE},{EXTERNAL},{racks},minReadySeconds=1,auth.superUsers={{User:root}}"
    store = f"store.url=http://{GATEWAY}:9000/logs,store.existingSecret=keys"
    helm("secure", "--set", values, "--set", store, "--set-json", 'auth.acls=["p, shop, orders, admin"]')
    status = kubelet.settle(3)
    assert {node["rack"] for node in status["nodes"]} == set(kube.ZONES), status
    kubelet.lsfs("topics", "create", "orders", "--partitions=6")

    def kcat(user):
        run(LSFS, "cert", "client", "--out", certs, "--name", user)
        files = {"ca": "ca", "certificate": user, "key": f"{user}-key"}
        flags = [f"-Xssl.{key}.location={certs}/{file}.pem" for key, file in files.items()]
        return [
            "kcat",
            "-b",
            ",".join(f"lsfs-{i}.{kube.DOMAIN}:9094" for i in range(3)),
            "-Xsecurity.protocol=SSL",
            *flags,
        ]

    root = kcat("root")
    assert f" at lsfs-2.{kube.DOMAIN}:9094" in run(*root, "-L").stdout
    assert 'topic "orders" with 6 partitions' in run(*root, "-L").stdout
    assert "authorization failed" in run(*kcat("stranger"), "-L", "-t", "orders").stdout
    load = Load(*kcat("shop"))
    load.verify("the install")
    helm("secure", "--reuse-values", "--set", "extraArgs={--default-partitions=3}")
    kubelet.settle(3)
    assert len(kubelet.seen) == 6, "each pod is replaced once"
    load.verify("a rolling update")
    for replicas in (5, 3, 5):
        helm("secure", "--reuse-values", "--set", f"replicas={replicas}")
        kubelet.settle(replicas)
        kubelet.lsfs("cluster", "rebalance")
        if replicas == 5:
            wait("replicas on the new nodes", lambda: has_replicas(root, 5))
        kubelet.settle(replicas)
        load.verify(f"scaling to {replicas}")
    assert sorted(path.name for path in volume("secure-data-lsfs-4").iterdir()) == ["node-0", "node-1"]
    assert "below three" in helm("secure", "--reuse-values", "--set", "replicas=1", check=False).stderr
    # A scale-down that was cut short after a removal can be repeated.
    kubelet.lsfs("cluster", "remove", "lsfs-4")
    helm("secure", "--reuse-values", "--set", "replicas=4")
    kubelet.settle(4)
    load.verify("a repeated scale-down")
    helm("secure", "--reuse-values", "--set", "replicas=5")
    kubelet.settle(5)
    load.verify("the second return of a pod")
    load.finish()
    wait("objects in the bucket", lambda: any(bucket.rglob("xl.meta")), 30)
    print("ok: the nodes write to the bucket")
    kubelet.is_over = True


def has_replicas(kcat, nodes):
    (topic,) = json.loads(run(*kcat, "-L", "-J", "-t", "orders").stdout)["topics"]
    return len({replica["id"] for partition in topic["partitions"] for replica in partition["isrs"]}) == nodes


def ipv6():
    """Plaintext on pods that have only IPv6, from one node to three."""
    control_plane()
    kube.restricted_namespace("six")
    kubelet = kube.Kubelet("six", ipv6=True)
    helm("six", "--set", "ipv6=true,replicas=1")
    kubelet.settle(1)
    kubelet.lsfs("topics", "create", "orders", "--partitions=6")
    load = Load("kcat", "-b", "lsfs-0.lsfs-nodes.six.svc.cluster.local:8400")
    load.verify("one node on IPv6")
    helm("six", "--reuse-values", "--set", "replicas=3")
    kubelet.settle(3)
    load.verify("three nodes on IPv6")
    load.finish()
    kubelet.is_over = True


def main():
    checks = {check.__name__: check for check in (compose, templates, scaling, ipv6)}
    if not set(sys.argv[1:]) <= set(checks):
        sys.exit(f"usage: .ci/deploy [CHECK]..., where the checks are: {' '.join(checks)}")
    set_up()
    print(f"the logs are in {WORK}, which stays after a failure")
    for name in sys.argv[1:] or checks:
        checks[name]()
    # Pods and servers may still write there.
    shutil.rmtree(WORK, ignore_errors=True)


if __name__ == "__main__":
    main()
