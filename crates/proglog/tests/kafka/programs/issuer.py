"""A mock OIDC issuer: discovery, keys, and short-lived tokens for any client id. It checks no secret."""

import base64
import json
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

from cluster import background
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import padding, rsa

PORT = 8080
URL, AUDIENCE, TOKEN_SECONDS = f"http://127.0.0.1:{PORT}", "kafka", 12
KEY, KEY_HEADER = rsa.generate_private_key(65537, 2048), {"alg": "RS256", "kid": "one"}


def encoded(data):
    return base64.urlsafe_b64encode(data).rstrip(b"=").decode()


def token(subject):
    now = int(time.time())
    claims = {"iss": URL, "aud": AUDIENCE, "sub": subject, "iat": now, "exp": now + TOKEN_SECONDS}
    signed = ".".join(encoded(json.dumps(part).encode()) for part in (KEY_HEADER, claims))
    return f"{signed}.{encoded(KEY.sign(signed.encode(), padding.PKCS1v15(), hashes.SHA256()))}"


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/.well-known/openid-configuration":
            self.answer({"issuer": URL, "jwks_uri": f"{URL}/keys", "token_endpoint": f"{URL}/token"})
        elif self.path == "/keys":
            modulus = encoded(KEY.public_key().public_numbers().n.to_bytes(256, "big"))
            self.answer({"keys": [KEY_HEADER | {"kty": "RSA", "use": "sig", "n": modulus, "e": "AQAB"}]})
        else:
            self.send_error(404)

    def do_POST(self):
        self.rfile.read(int(self.headers["Content-Length"]))
        client_id = base64.b64decode(self.headers["Authorization"].split()[1]).decode().partition(":")[0]
        self.answer({"access_token": token(client_id), "token_type": "Bearer", "expires_in": TOKEN_SECONDS})

    def answer(self, content):
        body = json.dumps(content).encode()
        self.send_response(200)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


def serve():
    """On the loopback of the caller's network namespace."""
    background(ThreadingHTTPServer(("127.0.0.1", PORT), Handler).serve_forever)
