"""The parts of compare.py. They start their servers with the benchmark's `brokers` module."""

import sys
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[5]
sys.path.append(str(REPOSITORY / "bench" / "kafka"))
