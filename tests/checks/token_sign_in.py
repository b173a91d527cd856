"""The case of tests/checks/check-console in which a user signs in with a token of an OIDC issuer."""

import base64
import json
import subprocess
import time

import live
from live import say

ISSUER = "https://id.example.com"


def encode(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def start_issuer(harness):
    """Serves the public key of a new issuer, and returns its section of the access file."""
    key = harness.folder / "issuer.key"
    live.run(["openssl", "genrsa", "-out", key, "2048"])
    modulus = live.run(["openssl", "rsa", "-in", key, "-noout", "-modulus"]).strip().removeprefix("Modulus=")
    public = {"kty": "RSA", "kid": "1", "alg": "RS256", "n": encode(bytes.fromhex(modulus)), "e": "AQAB"}
    folder = harness.folder / "issuer"
    folder.mkdir()
    (folder / "keys.json").write_text(json.dumps({"keys": [public]}))
    return f"""
[issuer.corp]
url = "{ISSUER}"
audience = "sluice"
roles = "roles"
keys_url = "{harness.serve_files(folder)}/keys.json"
allow_http = true
"""


def token(harness, seconds):
    """Returns a token of Maria, who is on call. It expires in so many seconds."""
    claims = {"iss": ISSUER, "aud": "sluice", "sub": "maria", "roles": ["on-call"], "exp": int(time.time()) + seconds}
    signed = ".".join(encode(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": "1"}, claims))
    command = ["openssl", "dgst", "-sha256", "-sign", harness.folder / "issuer.key"]
    signature = subprocess.run(command, input=signed.encode(), capture_output=True, check=True).stdout
    return f"{signed}.{encode(signature)}"


def check(harness, clients, page):
    say("signing in with a token")

    def sign_in(seconds):
        page.choose("[name=key]", token(harness, seconds))
        page.press("Enter")

    page.open("queues")
    page.use("button", "Sign out")
    sign_in(-3600)
    page.sees("expired", within=".error")
    sign_in(3600)
    page.sees("corp/maria")
    page.use("button", "Create a queue")
    for name, value in [("name", "marias"), ("topics", "scratch"), ("order", "none")]:
        page.choose(f"dialog [name={name}]", value)
    page.confirm("Create a queue?")
    page.use("button", "Pause")
    page.confirm("Pause marias?")
    page.sees("corp/maria has created it for scratch.", "corp/maria has paused it.")
    page.use("button", "Delete")
    page.confirm("Delete marias?")
    page.close("The queue marias is deleted.")
    page.sees("Create a queue", without="marias")
    page.use("button", "Sign out")
    page.sees("Sign in", without="corp/maria")
    page.sign_in(harness.nodes[0], "on-call")
