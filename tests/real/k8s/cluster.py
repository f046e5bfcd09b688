"""A real Kubernetes cluster on one machine. Each node has its own network, mount, UTS and PID namespaces.

There is no kube-proxy, so only headless Services and pod addresses work.
"""

import contextlib
import http.client
import json
import os
import secrets
import ssl
import subprocess
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from coord._platform.clock import clock
from real.k8s.images import PAUSE_IMAGE

#: The address of the API server and of the name server.
_CONTROL_PLANE = "10.77.0.1"
#: The timeout of each wait, in seconds.
_DEADLINE = 300.0
#: The value with which kubeadm configures CoreDNS.
_DNS_CACHE_SECONDS = 30
_KUBELET = {
    "apiVersion": "kubelet.config.k8s.io/v1beta1",
    "kind": "KubeletConfiguration",
    "authentication": {"anonymous": {"enabled": True}, "webhook": {"enabled": False}},
    "authorization": {"mode": "AlwaysAllow"},
    "clusterDNS": [_CONTROL_PLANE],
    "clusterDomain": "cluster.local",
    "resolvConf": "",
    # The nodes share one machine, so none of them may manage its resources.
    "cgroupsPerQOS": False,
    "enforceNodeAllocatable": [],
    "evictionHard": {"memory.available": "1Mi"},
    "failSwapOn": False,
    "imageGCHighThresholdPercent": 100,
    "localStorageCapacityIsolation": False,
    "makeIPTablesUtilChains": False,
    "oomScoreAdj": 0,
}
_CONTAINERD = """
version = 2
root = "{directory}/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "{pause}"
disable_apparmor = true
restrict_oom_score_adj = true
cni = {{bin_dir = "{plugins}", conf_dir = "{directory}/cni"}}
"""


def wait[T](condition: Callable[[], T], what: str) -> T:
    """Return the first true result of `condition`."""
    deadline = clock() + _DEADLINE
    while not (result := condition()):
        assert clock() < deadline, f"timed out after {_DEADLINE:g} s waiting for {what}"
        time.sleep(0.5)
    return result


def has_condition(resource: dict[str, Any], kind: str) -> bool:
    return any(each["type"] == kind and each["status"] == "True" for each in resource["status"].get("conditions", ()))


class Cluster:
    """Starts a control plane in the current namespaces. Its processes end with this process, which is process 1."""

    def __init__(self, directory: Path, images: Path, cni_plugins: Path) -> None:
        assert os.getpid() == 1, "a Cluster needs namespaces of its own"
        self.directory, self._images, self._cni_plugins = directory, images, cni_plugins
        #: The logs of the cluster's programs, and of every container as NAMESPACE_POD_UID_RESTARTS.log.
        self.logs = directory / "logs"
        self.logs.mkdir()
        #: The running nodes, by name.
        self.nodes: dict[str, subprocess.Popen[bytes]] = {}
        self._started_nodes = 0
        self._token = secrets.token_hex(16)
        self._tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._tls.check_hostname, self._tls.verify_mode = False, ssl.CERT_NONE
        _ip("link set lo up", "link add nodes type bridge", f"address add {_CONTROL_PLANE}/24 dev nodes")
        _ip("link set nodes up")
        self._start_control_plane()
        threading.Thread(target=self._keep_container_logs, daemon=True).start()

    def kubectl(self, arguments: str, *more: str, stdin: str | None = None) -> str:
        """Run kubectl and return its output. `arguments` are split at spaces, and `more` are not."""
        command = ["kubectl", *arguments.split(), *more]
        done = subprocess.run(command, input=stdin, capture_output=True, text=True, timeout=_DEADLINE, check=False)
        assert done.returncode == 0, f"{command} failed: {done.stdout}{done.stderr}"
        return done.stdout

    def get(self, path: str) -> Any:
        """Return a resource from the API server, or None if it is not available. Cheaper than kubectl."""
        connection = http.client.HTTPSConnection(_CONTROL_PLANE, 6443, timeout=30, context=self._tls)
        with contextlib.closing(connection), contextlib.suppress(OSError):
            connection.request("GET", path, headers={"Authorization": f"Bearer {self._token}"})
            response = connection.getresponse()
            return json.load(response) if response.status == 200 else None
        return None

    def is_ready(self, node: str) -> bool:
        found = self.get(f"/api/v1/nodes/{node}")
        return bool(found) and has_condition(found, "Ready") and not found["spec"].get("taints")

    def grow(self, nodes: int) -> None:
        """Add nodes until `nodes` are running, and wait until all are ready."""
        while len(self.nodes) < nodes:
            self._add_node()
        wait(lambda: all(map(self.is_ready, self.nodes)), "the nodes")

    def kill(self, *nodes: str) -> None:
        """End the nodes as a power failure would: their connections are not even reset."""
        _ip(*(f"link set {node} down" for node in nodes))
        for node in nodes:
            process = self.nodes.pop(node)
            process.kill()
            process.wait()

    def _spawn(self, name: str, *command: str | Path) -> subprocess.Popen[bytes]:
        with open(self.logs / f"{name}.txt", "ab") as log:
            return subprocess.Popen(command, stdout=log, stderr=log)

    def _start(self, program: str, **flags: object) -> None:
        self._spawn(program, program, *(f"--{name.replace('_', '-')}={value}" for name, value in flags.items()))

    def _start_control_plane(self) -> None:
        directory = self.directory
        key, tokens, kubeconfig = directory / "accounts.key", directory / "tokens.csv", directory / "kubeconfig"
        subprocess.run(["openssl", "genrsa", "-out", key, "2048"], check=True, capture_output=True)
        tokens.write_text(f"{self._token},admin,admin,system:masters\n")
        server = {"server": f"https://{_CONTROL_PLANE}:6443", "insecure-skip-tls-verify": True}
        config = {
            "current-context": "test",
            "clusters": [{"name": "test", "cluster": server}],
            "users": [{"name": "admin", "user": {"token": self._token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "admin"}}],
        }
        kubeconfig.write_text(json.dumps({"apiVersion": "v1", "kind": "Config", **config}))
        os.environ["KUBECONFIG"] = str(kubeconfig)
        self._start("etcd", data_dir=directory / "etcd")
        self._start(
            "kube-apiserver",
            etcd_servers="http://127.0.0.1:2379",
            cert_dir=directory / "certs",
            bind_address=_CONTROL_PLANE,
            advertise_address=_CONTROL_PLANE,
            token_auth_file=tokens,
            service_cluster_ip_range="10.79.0.0/24",
            service_account_issuer="test",
            service_account_key_file=key,
            service_account_signing_key_file=key,
            kubelet_preferred_address_types="InternalIP",
        )
        wait(lambda: self.get("/api/v1/namespaces/default/services/kubernetes"), "the API server")
        common = {"kubeconfig": kubeconfig, "leader_elect": "false", "secure_port": 0}
        self._start("kube-scheduler", **common)
        self._start(
            "kube-controller-manager",
            service_account_private_key_file=key,
            flex_volume_plugin_dir=directory / "flex",
            **common,
        )
        zone = f"kubernetes cluster.local {{\nkubeconfig {kubeconfig} test\nttl {_DNS_CACHE_SECONDS}\n}}"
        (directory / "Corefile").write_text(f". {{\nbind {_CONTROL_PLANE}\n{zone}\ncache {_DNS_CACHE_SECONDS}\n}}\n")
        self._start("coredns", conf=directory / "Corefile")

    def _add_node(self) -> None:
        number = self._started_nodes = self._started_nodes + 1
        assert number <= 9, "there are addresses for only nine nodes"
        name, subnet = f"node{number}", f"10.78.{number}.0/24"
        directory = self.directory / name
        for child in ("cni", "log"):
            (directory / child).mkdir(parents=True)
        bridge = {"type": "bridge", "isDefaultGateway": True, "ipam": {"type": "host-local", "subnet": subnet}}
        network = {"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]}
        (directory / "cni/pods.conflist").write_text(json.dumps(network))
        (directory / "kubelet.json").write_text(json.dumps({**_KUBELET, "volumePluginDir": f"{directory}/volumes"}))
        containerd = _CONTAINERD.format(directory=directory, pause=PAUSE_IMAGE, plugins=self._cni_plugins)
        (directory / "containerd.toml").write_text(containerd)
        unshare = ["unshare", "--pid", "--fork", "--kill-child", "--mount", "--mount-proc", "--net", "--uts"]
        script = Path(__file__).with_name("node.sh")
        node = self.nodes[name] = self._spawn(name, *unshare, "bash", script, str(number), directory, self._images)
        wait(lambda: os.readlink(f"/proc/{node.pid}/ns/net") != os.readlink("/proc/self/ns/net"), "the node's network")
        _ip(f"link add {name} type veth peer name eth0 netns {node.pid}", f"link set {name} master nodes up")
        _ip(f"route add {subnet} via {_CONTROL_PLANE}{number}")

    def _keep_container_logs(self) -> None:
        """Link each container's log into `logs`, because the kubelet deletes it with the pod."""
        while True:
            with contextlib.suppress(FileNotFoundError):
                for path in self.directory.glob("node*/log/pods/*/*/*.log"):
                    if not (link := self.logs / f"{path.parents[1].name}_{path.name}").exists():
                        os.link(path, link)
            time.sleep(0.5)


def _ip(*commands: str) -> None:
    subprocess.run(["ip", "-batch", "-"], input="\n".join(commands), text=True, check=True)
