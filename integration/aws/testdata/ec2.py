"""Runs moto on loopback, with the parts of EC2 that deploy/aws needs and moto 5.1.22 lacks.

usage: python ec2.py PORT

In the working directory, it keeps account.json up to date, and writes each imported disk under its snapshot's id.
A volume is a folder there, and a snapshot of it is a copy.
Uploads fail while the file refuse-uploads exists.
"""

import json
import logging
import shutil
import sys
import threading
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from moto.core.responses import ActionResult
from moto.ec2.models.amis import Ami
from moto.ec2.models.elastic_block_store import Snapshot, Volume
from moto.ec2.models.elastic_ip_addresses import ElasticAddress
from moto.ec2.models.instances import Instance
from moto.ec2.responses import EC2Response
from moto.s3.exceptions import AccessForbidden
from moto.s3.models import S3Backend, s3_backends
from moto.server import ThreadedMotoServer

Method = Callable[..., Any]

imports: dict[str, Any] = {}
reboots: Counter[str] = Counter()
previous_volumes: dict[str, str] = {}  # by instance
# Each of the page's addresses is given out once, so a released address does not come back.
unused_addresses = {f"claviger-{name}": f"198.51.100.{i}" for i, name in enumerate(["a", "b", "c", "guest-notes", "guest-rehearsal"], 1)}
ec2_lock = threading.Lock()


def override(owner: Any, name: str = "") -> Callable[[Method], Method]:
    """Replaces a method. The replacement gets the original, or None, as its first argument."""

    def install(function: Method) -> Method:
        original = getattr(owner, name or function.__name__, None)
        setattr(owner, name or function.__name__, lambda *args, **options: function(original, *args, **options))
        return function

    return install


@override(EC2Response)
def import_snapshot(_: None, self: Any) -> Any:
    disk = self._get_param("DiskContainer")
    source = disk["UserBucket"]
    file = s3_backends[self.current_account]["aws"].get_object(source["S3Bucket"], source["S3Key"])
    volume = self.ec2_backend.create_volume(size=1, zone_name=self.region + "a")
    snapshot = self.ec2_backend.create_snapshot(volume.id, "")
    self.ec2_backend.delete_volume(volume.id)
    Path(snapshot.id).write_bytes(file.value)
    task = "import-" + snapshot.id
    imports[task] = {"ImportTaskId": task, "SnapshotTaskDetail": {**disk, "Status": "completed", "SnapshotId": snapshot.id}}
    return ActionResult(imports[task])


@override(EC2Response)
def describe_import_snapshot_tasks(_: None, self: Any) -> Any:
    return ActionResult({"ImportSnapshotTasks": [imports[task] for task in self._get_param("ImportTaskIds")]})


@override(EC2Response)
def register_image(_: Method, self: Any) -> Any:
    """moto keeps only the name, so each plan would replace the AMI."""
    image = self.ec2_backend.register_image(self._get_param("Name"), "")
    for field in ("architecture", "boot_mode", "ena_support", "root_device_name", "sriov_net_support", "tpm_support", "virtualization_type"):
        setattr(image, field, self._get_param(field.title().replace("_", "")))
    image.registered_disks = self._get_param("BlockDeviceMappings")
    image.registered_disks[0]["Ebs"].setdefault("VolumeSize", 1)
    return ActionResult({"ImageId": image.id})


Ami.block_device_mappings = property(lambda image: image.registered_disks)


@override(Snapshot, "__init__")
def copy_volume(original: Method, self: Any, *args: Any, **options: Any) -> None:
    original(self, *args, **options)
    if Path(self.volume.id).is_dir():
        shutil.copytree(self.volume.id, self.id)


@override(Volume, "__init__")
def copy_snapshot(original: Method, self: Any, *args: Any, **options: Any) -> None:
    original(self, *args, **options)
    if self.snapshot_id and Path(self.snapshot_id).is_dir():
        shutil.copytree(self.snapshot_id, self.id)


@override(ElasticAddress, "__init__")
def choose_address(original: Method, self: Any, *args: Any, **options: Any) -> None:
    original(self, *args, **options)
    self.public_ip = unused_addresses.pop(options["tags"].get("Name"), self.public_ip)


@override(Instance, "__init__")
def remember_image(original: Method, self: Any, *args: Any, **options: Any) -> None:
    original(self, *args, **options)
    self.launched_from = self.ec2_backend.amis[self.image_id]


@override(Instance)
def terminate(original: Method, self: Any) -> Any:
    """moto leaves the network card attached. It stays in self.nics, which moto needs to describe the instance."""
    previous = original(self)
    cards = dict(self.nics)
    for card in cards.values():
        self.detach_eni(card)
    self.nics = cards
    return previous


@override(Instance)
def reboot(original: Method, self: Any) -> None:
    original(self)
    reboots[self.id] += 1


@override(S3Backend)
def put_object(original: Method, *args: Any, **options: Any) -> Any:
    if Path("refuse-uploads").exists():
        raise AccessForbidden("the rehearsal refuses this upload")
    return original(*args, **options)


def describe_rules(rules: list[Any]) -> list[dict[str, Any]]:
    return [{"Protocol": r.ip_protocol, "From": r.from_port, "To": r.to_port, "Network": r.ip_range.get("CidrIp")} for r in rules]


def describe_instance(backend: Any, instance: Any) -> dict[str, Any]:
    if instance is None or instance._state.name != "running":
        return {}
    image = instance.launched_from
    attached = [v for v in backend.volumes.values() if v.attachment and v.attachment.instance is instance]
    volumes = {v.attachment.device: v.id for v in attached if not v.encrypted}
    # A guest looks for the previous disk only once, as soon as it has found its data disk.
    if "/dev/sdf" in volumes:
        previous_volumes.setdefault(instance.id, volumes.get("/dev/sdp", ""))
    return {
        "ID": instance.id,
        "Reboots": reboots[instance.id],
        "Snapshot": image.registered_disks[0]["Ebs"]["SnapshotId"],
        "BootMode": image.boot_mode,
        "TPM": image.tpm_support,
        "ENA": image.ena_support,
        "Volume": volumes.get("/dev/sdf", ""),
        "Previous": previous_volumes.get(instance.id, ""),
    }


def describe_account(backend: Any) -> dict[str, Any]:
    cards = {
        address.public_ip: {
            "Ingress": describe_rules([rule for group in address.eni._group_set for rule in group.ingress_rules]),
            "Egress": describe_rules([rule for group in address.eni._group_set for rule in group.egress_rules]),
            "Instance": describe_instance(backend, address.eni.instance),
        }
        for address in backend.addresses
        if address.eni
    }
    resources = [*backend.addresses, *backend.volumes.values(), *backend.snapshots.values()]
    return {"Cards": cards, "Billed": [resource.id for resource in resources if resource.get_tags()]}


@override(EC2Response)
def call_action(original: Method, self: Any) -> Any:
    with ec2_lock:
        response = original(self)
        Path("account.new").write_text(json.dumps(describe_account(self.ec2_backend)))
        Path("account.new").replace("account.json")
        return response


logging.getLogger("werkzeug").setLevel(logging.ERROR)
ThreadedMotoServer("127.0.0.1", int(sys.argv[1])).start()
print("moto is listening", flush=True)
threading.Event().wait()
