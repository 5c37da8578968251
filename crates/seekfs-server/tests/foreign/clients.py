"""S3 clients of other people at the S3 door. The first argument names a function, and the files to compare with are in `in`."""

import logging
import pathlib
import random
import sys
import time
import urllib.error
import urllib.request

import boto3
import botocore
import pyarrow
import pyarrow.fs
import pyarrow.parquet
import s3fs
from botocore.config import Config

ROWS = 100_000
ODD = ["a//b", "dir/", "dir/file", "/first", "100% +sure?#", "z\\ü"]


def files():
    return {str(path.relative_to("in")): path.read_bytes() for path in pathlib.Path("in").rglob("*") if path.is_file()}


def client(url, key="any", secret="thing", **config):
    return boto3.client(
        "s3", "eu-west-1", endpoint_url=url, aws_access_key_id=key, aws_secret_access_key=secret, config=Config(**config)
    )


def arrow(url, key="any", secret="thing"):
    return pyarrow.fs.S3FileSystem(endpoint_override=url, access_key=key, secret_key=secret, region="us-east-1")


def refusal(call, **arguments):
    try:
        call(**arguments)
    except botocore.exceptions.ClientError as error:
        return error.response["ResponseMetadata"]["HTTPStatusCode"], error.response["Error"]["Code"]


def store():
    from moto.server import ThreadedMotoServer

    logging.disable(logging.INFO)
    server = ThreadedMotoServer("127.0.0.1", 0, verbose=False)
    server.start()
    print("http://%s:%d;" % server.get_host_and_port(), flush=True)
    time.sleep(3600)


def fill(url):
    random.seed(1)
    columns = {f"c{number}": [random.random() for _ in range(ROWS)] for number in range(16)}
    pyarrow.parquet.write_table(pyarrow.table(columns), "in/table.parquet")
    s3 = client(url)
    for bucket in ["seekfs", "raw", "odd"]:
        s3.create_bucket(Bucket=bucket, CreateBucketConfiguration={"LocationConstraint": "eu-west-1"})
    for key, body in files().items():
        s3.put_object(Bucket="raw", Key=key, Body=body)
    for key in ODD:
        s3.put_object(Bucket="odd", Key=key, Body=key.encode())


def column(url, bucket):
    read = pyarrow.parquet.read_table(f"{bucket}/table.parquet", columns=["c3"], filesystem=arrow(url))
    assert read == pyarrow.parquet.read_table("in/table.parquet", columns=["c3"])


def read(url, *buckets):
    expected, large = files(), "large +ü&.bin"
    sizes, part = {key: len(body) for key, body in expected.items()}, expected[large][9_000_000:9_100_000]
    s3, arrow_fs = client(url), arrow(url)
    fs = s3fs.S3FileSystem(endpoint_url=url, anon=True)
    assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["my_data", "odd", "raw"]
    for bucket in buckets:
        for operation in ["list_objects", "list_objects_v2"]:
            pages = s3.get_paginator(operation).paginate(Bucket=bucket, PaginationConfig={"PageSize": 7})
            assert [(found["Key"], found["Size"]) for page in pages for found in page["Contents"]] == sorted(sizes.items())
        s3.download_file(bucket, large, "downloaded")
        assert pathlib.Path("downloaded").read_bytes() == expected[large]
        assert s3.get_object(Bucket=bucket, Key=large, Range="bytes=9000000-9099999")["Body"].read() == part
        assert s3.get_object(Bucket=bucket, Key=large, Range="bytes=-9")["Body"].read() == expected[large][-9:]
        assert refusal(s3.get_object, Bucket=bucket, Key="none") == (404, "NoSuchKey")
        assert refusal(s3.get_object, Bucket=bucket, Key=large, Range="bytes=99999999-") == (416, "InvalidRange")

        found = arrow_fs.get_file_info(pyarrow.fs.FileSelector(bucket, recursive=True))
        assert {info.path.split("/", 1)[1]: info.size for info in found if info.is_file} == sizes
        assert arrow_fs.get_file_info(f"{bucket}/1").type == pyarrow.fs.FileType.Directory
        assert arrow_fs.open_input_file(f"{bucket}/{large}").read_at(len(part), 9_000_000) == part

        assert [path.split("/", 1)[1] for path in fs.find(bucket)] == sorted(expected)
        assert sorted(path.split("/")[1] for path in fs.ls(bucket)) == sorted({key.split("/")[0] for key in expected})
        with fs.open(f"{bucket}/{large}") as file:
            file.seek(9_000_000)
            assert file.read(len(part)) == part

        for key, body in expected.items():
            assert s3.get_object(Bucket=bucket, Key=key)["Body"].read() == body, key
            assert arrow_fs.open_input_stream(f"{bucket}/{key}", compression=None).read() == body, key
            assert fs.cat_file(f"{bucket}/{key}") == body, key


def odd_keys(url):
    s3 = client(url)
    assert [found["Key"] for found in s3.list_objects_v2(Bucket="odd")["Contents"]] == sorted(ODD)
    for key in ODD:
        assert s3.get_object(Bucket="odd", Key=key)["Body"].read() == key.encode(), key


def write(url, store_url):
    s3, direct, body = client(url), client(store_url), files()["large +ü&.bin"]
    fs = s3fs.S3FileSystem(endpoint_url=url, key="any", secret="thing")
    s3.upload_file("in/large +ü&.bin", "raw", "out/parts", ExtraArgs={"Metadata": {"step": "7"}})
    s3.put_object(Bucket="raw", Key="out/whole", Body=body)
    with fs.open("raw/out/fsspec", "wb", block_size=5 << 20) as file:
        file.write(body)
    with arrow(url).open_output_stream("raw/out/arrow") as file:
        file.write(body)
    for key in ["parts", "whole", "fsspec", "arrow"]:
        for reader in [s3, direct]:
            assert reader.get_object(Bucket="raw", Key=f"out/{key}")["Body"].read() == body, key
    head = s3.head_object(Bucket="raw", Key="out/parts")
    assert head["ETag"].endswith('-3"') and head["Metadata"] == {"step": "7"}, head
    upload = s3.create_multipart_upload(Bucket="raw", Key="out/never")["UploadId"]
    s3.abort_multipart_upload(Bucket="raw", Key="out/never", UploadId=upload)
    assert "Uploads" not in direct.list_multipart_uploads(Bucket="raw")
    s3.delete_object(Bucket="raw", Key="out/whole")
    fs.rm("raw/out", recursive=True)
    assert s3.list_objects_v2(Bucket="raw", Prefix="out/")["KeyCount"] == 0
    assert refusal(s3.put_object, Bucket="my_data", Key="new", Body=body) == (403, "AccessDenied")


def signatures(url):
    expected = files()["1/1"]
    own, others = client(url, "my_data", "its-secret"), client(url, "*", "for-others")
    assert own.get_object(Bucket="my_data.v1", Key="1/1")["Body"].read() == expected
    assert arrow(url, "my_data", "its-secret").open_input_stream("my_data/1/1").read() == expected
    assert s3fs.S3FileSystem(endpoint_url=url, key="me", secret="for-others").cat_file("raw/1/1") == expected
    assert [[bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] for s3 in [own, others]] == [["my_data"], ["raw"]]
    others.put_object(Bucket="raw", Key="signed", Body=b"yes")
    unsigned = client(url, signature_version=botocore.UNSIGNED)
    for s3, bucket, code in [
        (client(url, "my_data", "wrong"), "my_data", "SignatureDoesNotMatch"),
        (client(url, "raw", "wrong"), "raw", "SignatureDoesNotMatch"),
        (own, "raw", "AccessDenied"),
        (others, "my_data", "AccessDenied"),
        (others, "my_data.v1", "AccessDenied"),
        (unsigned, "my_data", "AccessDenied"),
        (unsigned, "raw", "AccessDenied"),
    ]:
        assert refusal(s3.get_object, Bucket=bucket, Key="1/1") == (403, code), (bucket, code)
        assert refusal(s3.list_objects_v2, Bucket=bucket) == (403, code), (bucket, code)
        assert refusal(s3.delete_object, Bucket=bucket, Key="1/1")[0] == 403, (bucket, code)
    assert refusal(unsigned.list_buckets) == (403, "AccessDenied")

    # A link may last longer than a week, and pass a proxy that adds headers.
    month = client(url, "my_data", "its-secret", signature_version="s3v4").generate_presigned_url(
        "get_object", {"Bucket": "my_data", "Key": "1/1"}, ExpiresIn=30 * 86400
    )
    assert urllib.request.urlopen(urllib.request.Request(month, headers={"x-amz-cf-id": "1"})).read() == expected

    for version, added in [("s3v4", [({"x-amz-acl": "private", "x-amz-cf-id": "1"}, 200)]), ("s3", [])]:
        link = client(url, "*", "for-others", signature_version=version).generate_presigned_url(
            "put_object", {"Bucket": "raw", "Key": "linked", "ContentType": "text/plain"}
        )
        for more, status in [({}, 200), ({"x-amz-storage-class": "GLACIER"}, 403), *added]:
            request = urllib.request.Request(link, b"x", {"content-type": "text/plain", **more}, method="PUT")
            try:
                assert urllib.request.urlopen(request).status == status
            except urllib.error.HTTPError as error:
                assert error.code == status, error.read()

        s3, wanted = client(url, "my_data", "its-secret", signature_version=version), {"Bucket": "my_data", "Key": "1/1"}
        link, brief = (s3.generate_presigned_url("get_object", wanted, ExpiresIn=time) for time in [600, 1])
        assert urllib.request.urlopen(link).read() == expected
        for refused, hint in [(link.replace("1/1", "2/2"), b"SignatureDoesNotMatch"), (brief, b"expired")]:
            try:
                while True:
                    assert urllib.request.urlopen(refused).read() == expected
                    time.sleep(0.1)
            except urllib.error.HTTPError as error:
                assert error.code == 403 and hint in error.read(), refused


globals()[sys.argv[1]](*sys.argv[2:])
