"""Reads a page of metrics with Prometheus's strict parser, and prints it as JSON."""

import json
import ssl
import sys
from urllib.request import HTTPSHandler, ProxyHandler, build_opener

from prometheus_client.openmetrics.parser import text_string_to_metric_families

tls = None
if sys.argv[1].startswith("https"):
    tls = ssl.create_default_context(cafile="ca.pem")
    tls.load_cert_chain("root.pem", "root-key.pem")
answer = build_opener(ProxyHandler({}), HTTPSHandler(context=tls)).open(sys.argv[1], timeout=60)
assert answer.headers.get_content_type() == "application/openmetrics-text"
metrics = {}
for family in text_string_to_metric_families(answer.read().decode()):
    # A histogram stands for its count.
    samples = [one for one in family.samples if family.type != "histogram" or one.name.endswith("_count")]
    name = family.name + ("_total" if family.type == "counter" else "")
    metrics[name] = {"kind": family.type, "samples": [(one.labels, one.value) for one in samples]}
json.dump(metrics, sys.stdout)
