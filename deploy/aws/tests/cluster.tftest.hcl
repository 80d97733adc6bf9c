# The runs share one state, and follow a cluster's life. The mock has the provider's schema, but not its rules for a replacement.
# It cannot give each slot its own ids and addresses.
mock_provider "aws" {
  mock_data "aws_region" {
    defaults = { region = "us-east-2" }
  }
  mock_data "aws_ebs_encryption_by_default" {
    defaults = { enabled = false }
  }
  mock_data "aws_ec2_instance_type" {
    defaults = { nitro_tpm_support = "supported", supported_architectures = ["x86_64"] }
  }
  mock_data "aws_ec2_instance_type_offerings" {
    defaults = { locations = ["us-east-2a", "us-east-2b", "us-east-2c", "us-east-2d"] }
  }
  mock_resource "aws_eip" {
    defaults = { public_ip = "198.51.100.1" }
  }
}

override_resource {
  target = aws_eip.shop
  values = { public_ip = "198.51.100.4" }
}

variables {
  operators    = ["203.0.113.7/32"]
  image        = "tests/first.raw"
  shop_program = "tests/second.raw"
}

run "refuse_wrong_variables" {
  command = plan
  variables {
    operators     = ["0.0.0.0/0"]
    clients       = ["198.51.100.9"]
    name          = "Claviger"
    zones         = ["a", "b", "a"]
    image         = "tests/missing.raw"
    instance_type = "t3.large"
    shop_ssh_key  = "tests/first.raw"
    guests        = { notes = { image = "tests/first.raw", ports = ["443:8443"] } }
  }
  expect_failures = [var.operators, var.clients, var.name, var.zones, var.image, var.instance_type, var.shop_ssh_key, var.guests]
}

run "refuse_other_wrong_variables" {
  command = plan
  variables {
    operators     = []
    clients       = ["2001:db8::/32"]
    zones         = ["a", "b"]
    image         = "tests/alice.pub"
    instance_type = "t3a.medium"
    guests        = { notes = { image = "tests/first.raw", ports = [443], instance_type = "t3.large" } }
  }
  expect_failures = [var.operators, var.clients, var.zones, var.image, var.instance_type, var.guests]
}

run "refuse_type_without_tpm" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [] } }
  }
  override_data {
    target = data.aws_ec2_instance_type.guest
    values = { nitro_tpm_support = "unsupported", supported_architectures = ["x86_64"] }
  }
  override_data {
    target = data.aws_ec2_instance_type.node
    values = { nitro_tpm_support = "unsupported", supported_architectures = ["x86_64"] }
  }
  expect_failures = [data.aws_ec2_instance_type.node, data.aws_ec2_instance_type.guest]
}

run "refuse_arm" {
  command = plan
  override_data {
    target = data.aws_ec2_instance_type.node
    values = { nitro_tpm_support = "supported", supported_architectures = ["arm64"] }
  }
  expect_failures = [data.aws_ec2_instance_type.node]
}

run "refuse_zone_without_the_type" {
  command = plan
  variables {
    zones = ["a", "b", "e"]
  }
  expect_failures = [data.aws_ec2_instance_type_offerings.node]
}

run "refuse_encryption_by_default" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [] } }
  }
  override_data {
    target = data.aws_ebs_encryption_by_default.current
    values = { enabled = true }
  }
  expect_failures = [aws_ebs_volume.data, aws_ebs_volume.guest]
}

run "create" {
  assert {
    condition     = aws_ami.node.boot_mode == "uefi" && aws_ami.node.tpm_support == "v2.0" && aws_ami.node.ena_support && aws_ami.node.uefi_data == null
    error_message = "The AMI cannot attest, or has no network."
  }
  assert {
    condition = alltrue([
      aws_s3_object.image.source == var.image,
      aws_ebs_snapshot_import.node.disk_container[0].user_bucket[0].s3_key == aws_s3_object.image.key,
      one(aws_ami.node.ebs_block_device).snapshot_id == aws_ebs_snapshot_import.node.id,
      one(aws_ami.node.ebs_block_device).device_name == aws_ami.node.root_device_name,
      [for node in aws_instance.node : node.ami] == [for _ in range(3) : aws_ami.node.id],
    ])
    error_message = "The nodes do not boot the given image."
  }
  assert {
    condition = alltrue([
      aws_ebs_snapshot_import.node.role_name == aws_iam_role.import.name,
      jsondecode(aws_iam_role.import.assume_role_policy).Statement[*].Principal == [{ Service = "vmie.amazonaws.com" }],
      jsondecode(aws_iam_role_policy.import.policy).Statement[0].Resource == [aws_s3_bucket.files.arn, "${aws_s3_bucket.files.arn}/*"],
    ])
    error_message = "The role is not for this import alone."
  }
  assert {
    condition = alltrue([for slot, zone in { a = "us-east-2a", b = "us-east-2b", c = "us-east-2c" } : alltrue([
      aws_subnet.node[slot].availability_zone == zone,
      aws_ebs_volume.data[slot].availability_zone == zone,
      !aws_ebs_volume.data[slot].encrypted,
      aws_volume_attachment.data[slot].stop_instance_before_detaching,
      aws_network_interface.node[slot].security_groups == toset([aws_security_group.node.id]),
      aws_instance.node[slot].metadata_options[0].http_endpoint == "disabled",
    ])]) && length(distinct([for net in aws_subnet.node : net.cidr_block])) == 3
    error_message = "A node lacks its own zone, its disk or its firewall."
  }
  assert {
    condition = toset([
      for rule in concat(values(aws_vpc_security_group_ingress_rule.peer), values(aws_vpc_security_group_ingress_rule.api), aws_vpc_security_group_ingress_rule.shop) :
      "${rule.ip_protocol} ${rule.from_port}-${rule.to_port} ${rule.cidr_ipv4}"
    ]) == toset(["tcp 7101-7101 198.51.100.1/32", "tcp 7201-7201 203.0.113.7/32"])
    error_message = "Only nodes may reach the peer port, and only operators the door."
  }
  assert {
    condition     = [for rule in aws_vpc_security_group_egress_rule.peer : "${rule.to_port} ${rule.cidr_ipv4}"] == [for _ in range(3) : "7101 198.51.100.1/32"]
    error_message = "The nodes cannot call each other."
  }
  assert {
    condition     = output.nodes == "--node 198.51.100.1 --node 198.51.100.1 --node 198.51.100.1" && output.shop == null && length(output.outdated) == 0
    error_message = "The outputs are wrong."
  }
}

run "add_shop_and_clients" {
  variables {
    shop_ssh_key = "tests/alice.pub"
    clients      = ["192.0.2.0/24", "203.0.113.7/32"]
    monitors     = ["203.0.113.9/32"]
  }
  assert {
    condition     = [for rule in aws_vpc_security_group_ingress_rule.management : "${rule.from_port}-${rule.to_port} ${rule.cidr_ipv4}"] == ["7501-7501 203.0.113.7/32", "7501-7501 203.0.113.9/32"]
    error_message = "Only operators and monitors may reach the management API."
  }
  assert {
    condition     = keys(aws_vpc_security_group_ingress_rule.api) == ["192.0.2.0/24", "203.0.113.7/32"] && aws_vpc_security_group_ingress_rule.shop[0].cidr_ipv4 == "198.51.100.4/32"
    error_message = "Clients and shop must reach the API, with one rule for each network."
  }
  assert {
    condition     = aws_ami.shop[0].boot_mode == "uefi" && aws_ami.shop[0].tpm_support == "v2.0" && aws_instance.shop[0].ami == aws_ami.shop[0].id
    error_message = "The instance shop cannot attest."
  }
  assert {
    condition     = one(aws_security_group.shop[0].ingress).cidr_blocks == tolist(["203.0.113.7/32"]) && output.shop == "ubuntu@198.51.100.4"
    error_message = "Only operators may log in."
  }
  assert {
    condition = alltrue([
      startswith(aws_instance.shop[0].user_data, "#cloud-config\n"),
      yamldecode(aws_instance.shop[0].user_data).ssh_authorized_keys == ["ssh-ed25519 AAAA alice"],
      yamldecode(aws_instance.shop[0].user_data).write_files == [{ path = "/etc/claviger/guest.yaml", content = file("shop.yaml") }],
      endswith(yamldecode(aws_instance.shop[0].user_data).runcmd[0], "/${aws_s3_object.guest[0].key}"),
    ])
    error_message = "The instance shop lacks the SSH key, its configuration or its program."
  }
  assert {
    condition = [for s in jsondecode(aws_s3_bucket_policy.guest[0].policy).Statement : [s.Action, s.Resource, s.Condition.IpAddress["aws:SourceIp"]]] == [
      ["s3:GetObject", "${aws_s3_bucket.files.arn}/${aws_s3_object.guest[0].key}", "198.51.100.4/32"]
    ]
    error_message = "The bucket gives more than one program to one address."
  }
}

run "open_the_ports_of_guests" {
  command = plan
  variables {
    guests = {
      dns    = { image = "tests/first.raw", ports = [53, "53/tcp", "900-1000/udp"], clients = ["0.0.0.0/0"] }
      worker = { image = "tests/second.raw", ports = [] }
    }
  }
  assert {
    condition = [for key, rule in aws_vpc_security_group_ingress_rule.guest : "${split(" ", key)[0]} ${rule.ip_protocol} ${rule.from_port}-${rule.to_port} ${rule.cidr_ipv4}"] == [
      "dns tcp 53-53 0.0.0.0/0",
      "dns tcp 53-53 203.0.113.7/32",
      "dns tcp 7601-7601 203.0.113.7/32",
      "dns udp 900-1000 0.0.0.0/0",
      "dns udp 900-1000 203.0.113.7/32",
      "worker tcp 7601-7601 203.0.113.7/32",
    ]
    error_message = "Clients must reach only their guest's ports, and operators also its logs."
  }
}

run "isolate_a_guest" {
  command = plan
  variables {
    guests = {
      notes     = { image = "tests/first.raw", ports = [] }
      rehearsal = { image = "tests/first.raw", ports = [], isolated = true }
    }
  }
  assert {
    condition     = keys(aws_vpc_security_group_egress_rule.guest) == ["notes"] && keys(aws_vpc_security_group_egress_rule.isolated_guest) == ["rehearsal a", "rehearsal b", "rehearsal c"]
    error_message = "An isolated guest must reach only the nodes, and another guest any address."
  }
}

run "refuse_an_unfinished_snapshot" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], data_snapshot = "snap-1" } }
  }
  override_data {
    target = data.aws_ebs_snapshot.guest_data
    values = { state = "pending", volume_size = 10, encrypted = false }
  }
  expect_failures = [data.aws_ebs_snapshot.guest_data]
}

run "refuse_a_larger_snapshot" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], data_snapshot = "snap-1" } }
  }
  override_data {
    target = data.aws_ebs_snapshot.guest_data
    values = { state = "completed", volume_size = 11, encrypted = false }
  }
  expect_failures = [data.aws_ebs_snapshot.guest_data]
}

run "refuse_an_encrypted_snapshot" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], data_snapshot = "snap-1" } }
  }
  override_data {
    target = data.aws_ebs_snapshot.guest_data
    values = { state = "completed", volume_size = 10, encrypted = true }
  }
  expect_failures = [data.aws_ebs_snapshot.guest_data]
}

run "refuse_three_disks" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], disks = { 1 = 10, 2 = 10, 3 = 10 } } }
  }
  expect_failures = [var.guests]
}

run "refuse_no_disk" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], disks = {} } }
  }
  expect_failures = [var.guests]
}

run "refuse_a_disk_without_a_number" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], disks = { new = 10 } } }
  }
  expect_failures = [var.guests]
}

run "refuse_two_sizes_of_a_disk" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], disks = { 1 = 10 }, data_gib = 20 } }
  }
  expect_failures = [var.guests]
}

run "refuse_a_snapshot_as_the_target_of_a_copy" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], disks = { 1 = 10, 2 = 10 }, data_snapshot = "snap-1" } }
  }
  expect_failures = [var.guests]
}

run "refuse_a_copy_to_a_smaller_disk" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], disks = { 1 = 20, 2 = 10 } } }
  }
  expect_failures = [aws_ebs_volume.guest]
}

run "refuse_to_delete_disks_by_a_pattern" {
  command = plan
  variables {
    delete_disks = ["notes.*"]
  }
  expect_failures = [var.delete_disks]
}

run "order_disks_by_their_numbers" {
  command = plan
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], disks = { 9 = 10, 10 = 10 } } }
  }
  assert {
    condition     = local.data_disk == { notes = "notes.10" } && local.previous_disk == { notes = "notes.9" }
    error_message = "Disk 10 must follow disk 9."
  }
}

run "add_a_guest" {
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], data_gib = 15 } }
  }
  assert {
    condition     = aws_volume_attachment.guest["notes"].volume_id == aws_ebs_volume.guest["notes"].id && length(aws_volume_attachment.guest_previous) == 0
    error_message = "A new guest must have exactly its data disk."
  }
}

run "copy_to_a_new_disk" {
  variables {
    guests = { notes = { image = "tests/first.raw", ports = [], disks = { 1 = 15, 2 = 20 } } }
  }
  assert {
    condition     = { for key, disk in aws_ebs_volume.guest : key => "${disk.size} ${disk.tags.Name}" } == { "notes" = "15 claviger-guest-notes-previous", "notes.2" = "20 claviger-guest-notes-data" }
    error_message = "The earlier disk must stay with its size, and backups must find the new one by its name."
  }
  assert {
    condition = alltrue([
      aws_volume_attachment.guest["notes"].volume_id == aws_ebs_volume.guest["notes.2"].id,
      aws_volume_attachment.guest_previous["notes"].volume_id == aws_ebs_volume.guest["notes"].id,
      aws_volume_attachment.guest_previous["notes"].device_name == "/dev/sdp",
      aws_volume_attachment.guest_previous["notes"].instance_id == aws_volume_attachment.guest["notes"].instance_id,
    ])
    error_message = "The guest must find the new disk as its data disk, and the earlier one as previous."
  }
}

run "delete_the_earlier_disk" {
  variables {
    guests       = { notes = { image = "tests/first.raw", ports = [], disks = { 2 = 20 } } }
    delete_disks = ["notes.1"]
  }
  assert {
    condition     = keys(aws_ebs_volume.guest) == ["notes.2"] && length(aws_volume_attachment.guest_previous) == 0
    error_message = "Only the new disk must remain."
  }
  assert {
    condition     = one(data.aws_ebs_volumes.named_guests.filter).values == toset(["notes", "notes.2", "-"])
    error_message = "The check for forgotten disks must accept exactly the remaining disk and the deleted one."
  }
}

run "new_image_and_type_change_no_node" {
  variables {
    image         = "tests/second.raw"
    instance_type = "m7i.large"
  }
  plan_options {
    replace = [aws_ami.node]
  }
  override_resource {
    target = aws_ami.node
    values = { id = "ami-second" }
  }
  assert {
    condition     = strcontains(aws_s3_object.image.key, substr(filesha256("tests/second.raw"), 0, 16)) && aws_ami.node.id == "ami-second"
    error_message = "The new image is not imported."
  }
  assert {
    condition     = alltrue([for node in aws_instance.node : node.ami != "ami-second" && node.instance_type == "c7i.large"]) && output.outdated == ["a", "b", "c"]
    error_message = "One apply changes running nodes."
  }
}

run "replace_one_node" {
  variables {
    image         = "tests/second.raw"
    instance_type = "m7i.large"
  }
  plan_options {
    replace = [aws_instance.node["b"]]
  }
  override_resource {
    target = aws_ami.node
    values = { id = "ami-second" }
  }
  assert {
    condition     = aws_instance.node["b"].ami == "ami-second" && aws_instance.node["b"].instance_type == "m7i.large" && output.outdated == ["a", "c"]
    error_message = "Exactly the node b must get the new image and type."
  }
  assert {
    condition = alltrue([
      aws_volume_attachment.data["b"].instance_id == aws_instance.node["b"].id,
      aws_volume_attachment.data["b"].volume_id == aws_ebs_volume.data["b"].id,
      one(aws_instance.node["b"].primary_network_interface).network_interface_id == aws_eip.node["b"].network_interface,
    ])
    error_message = "The new instance lacks the disk or the address of its slot."
  }
}

run "refuse_other_zones" {
  command = plan
  variables {
    zones = ["b", "c", "d"]
  }
  expect_failures = [terraform_data.layout]
}

run "refuse_another_name" {
  command = plan
  variables {
    name = "other"
  }
  expect_failures = [terraform_data.layout]
}
