"""A private S3 service (SeaweedFS), with the settings of `support/private_s3.rs`."""

import json
import os
import shutil
from contextlib import suppress
from pathlib import Path

from broker import reserve_port
from installation import Installation, Refused
from topologies import eventually

OPTIONS = """
    -filer -s3 -s3.config=s3.json -ip=127.0.0.1 -ip.bind=127.0.0.1 -s3.ip.bind=127.0.0.1
    -master.telemetry=false -master.peers=none -s3.port.iceberg=0 -master.volumeSizeLimitMB=256
    -volume.max=50 -volume.minFreeSpace=1MiB -filer.localSocket=filer.sock -s3.localSocket=s3.sock
""".split()


def start_s3(site: Installation) -> str:
    """Sets the installation's credentials, and returns the URL of a bucket."""
    program = shutil.which(os.environ.get("STANDFAST_TEST_WEED", "weed"))
    assert program, "install SeaweedFS, or set STANDFAST_TEST_WEED"
    folder = site.folder / "s3"
    folder.mkdir()
    keys = {"accessKey": "writer", "secretKey": "writer-secret"}
    user = {"name": "writer", "credentials": [keys], "actions": ["List", "Read", "Write"]}
    (site.folder / "s3.json").write_text(json.dumps({"identities": [user]}))
    command = [program, "server", f"-dir={folder}", *OPTIONS]
    ports = {name: reserve_port() for name in ("master", "volume", "filer", "s3")}
    for name, port in ports.items():
        grpc = reserve_port()
        command += [f"-{name}.port={port}", f"-{name}.port.grpc={grpc}"]
        # SeaweedFS has no option for the location of these.
        site.callback(Path(f"/tmp/seaweedfs-{name}-grpc-{grpc}.sock").unlink, missing_ok=True)
    site.environment = {k: v for k, v in site.environment.items() if not k.startswith("AWS_")}
    filer = site.spawn(
        "s3", command, ports["filer"], HOME=str(folder), WEED_MASTER_VOLUME_GROWTH_COPY_1="1"
    )

    def accepts_writes() -> bool:
        with suppress(OSError, Refused):
            for _ in range(2):  # It delays all writes but one for its first 15 seconds.
                filer.http("PUT", "/buckets/shop/ready", b"ready")
            return True
        return False

    eventually("SeaweedFS to start", accepts_writes)
    site.environment |= {
        "AWS_ENDPOINT_URL": f"http://127.0.0.1:{ports['s3']}",
        "AWS_ACCESS_KEY_ID": keys["accessKey"],
        "AWS_SECRET_ACCESS_KEY": keys["secretKey"],
    }
    return "s3://shop"
