"""A real etcd, API server and controller manager, and a stand-in for the scheduler and the kubelet."""

import base64
import http.client
import json
import os
import re
import secrets
import ssl
import threading
import time
import traceback
from datetime import UTC, datetime

from sandbox import GATEWAY, WORK, container, network, run, start, volume, wait

TOKEN = secrets.token_hex(16)
ZONES = ("zone-a", "zone-b", "zone-c")
DOMAIN = "kafka.example"
# The kubelet's probes do not verify certificates either.
UNVERIFIED = ssl._create_unverified_context()


def request(connection, method, path, body=None, headers=None):
    try:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()
    except OSError, http.client.HTTPException:
        return 0, b""
    finally:
        connection.close()


def api(method, path, body=None):
    """The answer, or None if the request fails."""
    kind = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
    headers = {"Authorization": f"Bearer {TOKEN}", "Content-Type": kind}
    connection = http.client.HTTPSConnection("127.0.0.1", 6443, timeout=30, context=UNVERIFIED)
    status, answer = request(connection, method, path, body and json.dumps(body), headers)
    return json.loads(answer) if 200 <= status < 300 else None


def start_control_plane():
    key, tokens, config = WORK / "accounts.key", WORK / "tokens.csv", WORK / "kubeconfig"
    run("openssl", "genrsa", "-out", key, "2048")
    tokens.write_text(f"{TOKEN},admin,admin,system:masters\n")
    start("etcd", "etcd", f"--data-dir={WORK}/etcd", "--unsafe-no-fsync")
    flags = f"""--etcd-servers=http://127.0.0.1:2379 --bind-address=127.0.0.1 --advertise-address={GATEWAY}
        --cert-dir={WORK}/api --token-auth-file={tokens} --service-cluster-ip-range=10.96.0.0/24
        --service-account-key-file={key} --service-account-signing-key-file={key} --service-account-issuer=test"""
    start("kube-apiserver", "kube-apiserver", *flags.split())
    os.environ["KUBECONFIG"] = str(config)
    for line in (
        "set-cluster test --server=https://127.0.0.1:6443 --insecure-skip-tls-verify",
        f"set-credentials test --token={TOKEN}",
        "set-context test --cluster=test --user=test",
        "use-context test",
    ):
        run("kubectl", "config", *line.split())
    wait("the API server", lambda: api("GET", "/api/v1/namespaces/default"))
    flags = "--controllers=statefulset,job,garbagecollector,serviceaccount --leader-elect=false --secure-port=0"
    start("kube-controller-manager", "kube-controller-manager", f"--kubeconfig={config}", *flags.split())
    for zone in ZONES:
        assert api(
            "POST", "/api/v1/nodes", {"metadata": {"name": zone, "labels": {"topology.kubernetes.io/zone": zone}}}
        )


def restricted_namespace(name):
    labels = {f"pod-security.kubernetes.io/{mode}": "restricted" for mode in ("enforce", "warn")}
    assert api("POST", "/api/v1/namespaces", {"metadata": {"name": name, "labels": labels}})


class Kubelet:
    """Runs the pods of a namespace as their specs say, and reports their state."""

    def __init__(self, namespace, ipv6=False):
        self.namespace, self.ipv6 = namespace, ipv6
        self.path = f"/api/v1/namespaces/{namespace}"
        self.seen, self.deleted, self.commands = set(), set(), {}
        self.is_over = False
        self.lock = threading.Lock()
        threading.Thread(target=self.watch, daemon=True).start()

    def watch(self):
        while not self.is_over:
            for pod in (api("GET", f"{self.path}/pods") or {}).get("items", []):
                uid = pod["metadata"]["uid"]
                if "deletionTimestamp" in pod["metadata"]:
                    self.deleted.add(uid)
                if uid not in self.seen:
                    self.seen.add(uid)
                    threading.Thread(target=self.keep, args=(pod,), daemon=True).start()
            time.sleep(0.3)

    def keep(self, pod):
        try:
            self.run_pod(pod)
        except Exception:
            traceback.print_exc()

    def secret(self, name):
        data = api("GET", f"{self.path}/secrets/{name}")["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def mount(self, pod, name):
        source = next(each for each in pod["spec"]["volumes"] if each["name"] == name)
        if "persistentVolumeClaim" in source:
            return volume(f"{self.namespace}-{source['persistentVolumeClaim']['claimName']}")
        if "secret" in source:
            files, mode = self.secret(source["secret"]["secretName"]), source["secret"]["defaultMode"]
        else:
            files, mode = api("GET", f"{self.path}/configmaps/{source['configMap']['name']}")["data"], 0o644
        folder = volume(f"{pod['metadata']['uid']}-{name}")
        for key, text in files.items():
            (folder / key).write_text(text)
            os.chown(folder / key, 0, pod["spec"]["securityContext"]["fsGroup"])
            (folder / key).chmod(mode)
        return folder

    def prepare(self, pod, spec):
        """Returns the container's own command line, and a function that makes others in it."""
        env = {}

        def expand(text):
            return re.sub(r"\$\((\w+)\)", lambda found: env.get(found[1], found[0]), text)

        for source in spec.get("envFrom", []):
            env.update(self.secret(source["secretRef"]["name"]))
        fields = {f"metadata.labels['{key}']": value for key, value in pod["metadata"]["labels"].items()}
        fields.update({f"metadata.{key}": pod["metadata"][key] for key in ("name", "namespace")})
        for each in spec.get("env", []):
            is_field = "valueFrom" in each
            value = fields.get(each["valueFrom"]["fieldRef"]["fieldPath"], "") if is_field else expand(each["value"])
            env[each["name"]] = value
        mounts = {each["mountPath"]: self.mount(pod, each["name"]) for each in spec.get("volumeMounts", [])}

        def command(*args):
            return container(f"{self.namespace}-{pod['metadata']['name']}", ["/lsfs", *args], env, mounts)

        return command(*map(expand, spec["args"])), command

    def run_pod(self, pod):
        name, uid, spec = pod["metadata"]["name"], pod["metadata"]["uid"], pod["spec"]
        path, full_name = f"{self.path}/pods/{name}", f"{self.namespace}-{name}"
        ordinal = int(pod["metadata"]["labels"].get("apps.kubernetes.io/pod-index", 0))
        api("POST", f"{path}/binding", {"metadata": {"name": name}, "target": {"name": ZONES[ordinal % 3]}})
        # Kubernetes 1.35 does this by itself.
        pod = api("PATCH", path, {"metadata": {"labels": {"topology.kubernetes.io/zone": ZONES[ordinal % 3]}}})
        host = f"{name}.{spec.get('subdomain')}.{self.namespace}.svc"
        with self.lock:
            address = network(full_name, [host, f"{host}.cluster.local", f"{name}.{DOMAIN}"], self.ipv6)

        def report(phase, is_ready):
            now = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
            ready = {"type": "Ready", "status": str(is_ready), "lastTransitionTime": now}
            assert api("PATCH", f"{path}/status", {"status": {"phase": phase, "conditions": [ready]}})

        if spec["restartPolicy"] == "Never":
            steps = spec.get("initContainers", []) + spec["containers"]
            is_done = all(start(full_name, *self.prepare(pod, step)[0]).wait() == 0 for step in steps)
            report("Succeeded" if is_done else "Failed", False)
            return
        (main,) = spec["containers"]
        ports = {port["name"]: port["containerPort"] for port in main["ports"]}

        def passes(probe):
            get = probe["httpGet"]
            where = {"host": address, "port": ports[get["port"]], "timeout": probe["timeoutSeconds"]}
            if get["scheme"] == "HTTPS":
                return request(http.client.HTTPSConnection(**where, context=UNVERIFIED), "GET", get["path"])[0] == 200
            return request(http.client.HTTPConnection(**where), "GET", get["path"])[0] == 200

        probes = [main[kind] for kind in ("startupProbe", "livenessProbe", "readinessProbe") if kind in main]
        command, self.commands[name] = self.prepare(pod, main)
        process, was_ready = start(full_name, *command), None
        while uid not in self.deleted and not self.is_over:
            is_ready = all(map(passes, probes))
            if is_ready != was_ready:
                report("Running", is_ready)
                was_ready = is_ready
            time.sleep(0.5)
            if process.poll() is not None:
                process = start(full_name, *command)
        process.terminate()
        process.wait(spec["terminationGracePeriodSeconds"])
        if not self.is_over:
            api("DELETE", path, {"gracePeriodSeconds": 0, "preconditions": {"uid": uid}})

    def lsfs(self, *args, **options):
        """As `kubectl exec lsfs-0 -- /lsfs ...`."""
        return run(*self.commands["lsfs-0"](*args), **options)

    def settle(self, replicas):
        def is_settled():
            found = api("GET", f"/apis/apps/v1/namespaces/{self.namespace}/statefulsets/lsfs")
            status = found["status"]
            counts = {status.get(key) for key in ("replicas", "updatedReplicas", "readyReplicas")}
            return status.get("observedGeneration") == found["metadata"]["generation"] and counts == {replicas}

        wait(f"{replicas} updated and ready pods", is_settled)
        status = json.loads(self.lsfs("cluster", "status", "--wait=60", f"--nodes={replicas}", "--json").stdout)
        assert sorted(node["name"] for node in status["nodes"]) == [f"lsfs-{i}" for i in range(replicas)], status
        return status
