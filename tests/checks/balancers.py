"""Runs a load balancer in front of the nodes, with its file from deploy/balancers/.
Only the addresses are changed."""

import re
import shutil

import live
from live import Failure

# The file of each load balancer, and how it says where to listen: there, and in a test.
FILES = {
    "haproxy": ("haproxy.cfg", "bind :8080", "bind 127.0.0.1:{}"),
    "nginx": ("nginx.conf", "listen 8080", "listen 127.0.0.1:{}"),
    "traefik": ("traefik-routes.yaml", "address=:8080", "address=127.0.0.1:{}"),
    "caddy": ("Caddyfile", "\n:8080 {", "\n:{} {{\n\tbind 127.0.0.1"),
}

NGINX = """
daemon off; master_process off; pid {folder}/nginx.pid; error_log stderr;
events {{}}
http {{
    access_log off; client_body_temp_path {folder}; proxy_temp_path {folder};
    fastcgi_temp_path {folder}; uwsgi_temp_path {folder}; scgi_temp_path {folder};
    include {file};
}}
"""


def start(harness, name):
    """Returns its port, when it uses all nodes."""
    port = harness.call("reserve_port")
    _, listen, local = FILES[name]
    nodes = {f"{node.name}:8080": node.address for node in harness.nodes}
    start_with_changes(harness, name, port, {listen: local.format(port), **nodes})
    wait_for_nodes(port, harness.nodes)
    return port


def start_with_changes(harness, name, port, changes):
    """Replaces texts in its file, and returns when it forwards plain HTTP from this port."""
    file_name = FILES[name][0]
    text = (live.ROOT / "deploy/balancers" / file_name).read_text()
    text = re.sub(r"(?m)^\s*#(node-)?tls .*\n", "", text)
    for old, new in changes.items():
        if text.count(old) != 1:
            raise Failure(f"deploy/balancers/{file_name} must have {old!r} once")
        text = text.replace(old, new)
    file = harness.folder / file_name
    file.write_text(text)
    process = harness.start_program(name, command(name, file, port))
    process.wait("it forwards requests", lambda: live.get(f"http://127.0.0.1:{port}/readyz"), seconds=60)


def command(name, file, port):
    folder = file.parent
    if name == "haproxy":
        return [live.needs("haproxy", "haproxy"), "-db", "-f", file]
    if name == "nginx":
        (folder / "main.conf").write_text(NGINX.format(folder=folder, file=file))
        return [live.needs("nginx", "nginx-light"), "-e", "stderr", "-c", folder / "main.conf"]
    if not shutil.which(name):
        raise Failure(f"{name} is missing: install it from conda-forge, or from its makers")
    if name == "caddy":
        return ["env", f"XDG_DATA_HOME={folder}", f"XDG_CONFIG_HOME={folder}", "caddy", "run", "--config", file]
    listen = f"--entrypoints.web.address=127.0.0.1:{port}"
    return ["traefik", listen, f"--providers.file.filename={file}", "--global.checknewversion=false"]


def wait_for_nodes(port, nodes):
    """Waits until every node votes, and gets requests from the load balancer."""
    names = {node.name for node in nodes}

    def all_vote():
        response = live.get(f"{nodes[0].admin_url}/api/cluster") or {"nodes": []}
        return sum(node["role"] in ("leader", "voter") for node in response["nodes"]) == len(nodes)

    def all_serve():
        return {(live.get(f"http://127.0.0.1:{port}/readyz") or {}).get("node") for _ in 2 * nodes} == names

    # A node is ready before it votes. Until then, a kill would take one of only two voters.
    live.wait("all nodes vote", all_vote, seconds=30)
    live.wait("the load balancer forwards requests to every node", all_serve, seconds=30)
