"""MinIO, and the clients of a data lake with their default settings. The first argument names a function."""

import os
import socket
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import boto3
import botocore.exceptions

ROWS = 50_000
# More than one page of a listing.
SHOWN = [f"many/{number:04}" for number in range(1100)] + ["100% +sure?#", "z\\ü <&>/ a"]


def minio():
    """MinIO cannot tell a port that the system has chosen, so it is started again if another program takes its own."""
    env = os.environ | {"MINIO_BROWSER": "off", "MINIO_UPDATE": "off"}
    env |= {"MINIO_ROOT_USER": env["AWS_ACCESS_KEY_ID"], "MINIO_ROOT_PASSWORD": env["AWS_SECRET_ACCESS_KEY"]}
    for _ in range(3):
        with socket.create_server(("127.0.0.1", 0)) as free:
            address = f"127.0.0.1:{free.getsockname()[1]}"
        server = subprocess.Popen(["minio", "server", "--address", address, "minio"], env=env, stdout=sys.stderr)
        s3 = boto3.client("s3", "us-east-1", endpoint_url=f"http://{address}")
        while server.poll() is None:
            try:
                s3.list_buckets()
            except botocore.exceptions.ConnectionError, botocore.exceptions.ClientError:
                time.sleep(0.1)
                continue
            for bucket in ("seekfs", "raw", "versioned"):
                s3.create_bucket(Bucket=bucket)
            s3.put_bucket_versioning(Bucket="versioned", VersioningConfiguration={"Status": "Enabled"})
            print(f"http://{address};", flush=True)
            sys.exit(server.wait())


def write_table(path):
    import pyarrow.fs
    import pyarrow.parquet

    table = pyarrow.table({"id": range(ROWS), "city": ["Zürich", "New York"] * (ROWS // 2)})
    s3 = pyarrow.fs.S3FileSystem(endpoint_override=os.environ["AWS_ENDPOINT_URL"], region="us-east-1")
    pyarrow.parquet.write_to_dataset(table, path, partition_cols=["city"], filesystem=s3)


def read_table(path):
    import duckdb
    import pyarrow.parquet

    odd = pyarrow.parquet.read_table(path, filters=[("city", "=", "New York")])
    assert sorted(odd["id"].to_pylist()) == list(range(1, ROWS, 2))
    sums = duckdb.sql(f"select city, sum(id) from '{path}/*/*.parquet' group by 1 order by 1").fetchall()
    assert sums == [("New York", sum(range(1, ROWS, 2))), ("Zürich", sum(range(0, ROWS, 2)))], sums


def write_odd_keys():
    s3 = boto3.client("s3")
    s3.put_object(Bucket="raw", Key="empty/")
    list(ThreadPoolExecutor(4).map(lambda key: s3.put_object(Bucket="raw", Key=key, Body=key.encode()), SHOWN))


def read_odd_keys():
    assert Path("mnt/many/1099").read_text() == "many/1099" and not Path("mnt/many/1100").exists()
    found = sorted((str(path)[4:], path.read_text()) for path in Path("mnt").rglob("*") if path.is_file())
    assert found == sorted((key, key) for key in SHOWN)
    assert os.listdir("mnt/empty") == []


def replace_with_versions():
    s3 = boto3.client("s3")
    s3.put_bucket_versioning(Bucket="raw", VersioningConfiguration={"Status": "Enabled"})
    s3.put_object(Bucket="raw", Key=SHOWN[-1], Body=b"other")


def count_uploads():
    print(len(boto3.client("s3").list_multipart_uploads(Bucket="seekfs").get("Uploads", [])))


globals()[sys.argv[1]](*sys.argv[2:])
