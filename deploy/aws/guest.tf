locals {
  log_port = 7601 # for 'claviger guest logs' and 'claviger guest ps'

  # The ingress rules of all guests. Grouping by the key merges the rules that are given twice, which AWS would refuse.
  guest_rules = { for rule in flatten([
    for name, guest in var.guests : [
      for pair in concat(
        tolist(setproduct(tolist(guest.ports), tolist(setunion(var.operators, guest.clients)))),
        [for network in var.operators : [tostring(local.log_port), network]],
        ) : {
        guest    = name
        ports    = split("-", split("/", pair[0])[0])
        protocol = endswith(pair[0], "/udp") ? "udp" : "tcp"
        network  = pair[1]
      }
    ]
  ]) : "${rule.guest} ${join("-", rule.ports)}/${rule.protocol} ${rule.network}" => rule... }
}

data "aws_ec2_instance_type" "guest" {
  for_each      = var.guests
  instance_type = each.value.instance_type
  lifecycle {
    postcondition {
      condition     = self.nitro_tpm_support == "supported" && contains(self.supported_architectures, "x86_64")
      error_message = "${each.value.instance_type} lacks NitroTPM or x86-64. Set the instance_type of the guest ${each.key} to c7i.large."
    }
  }
}

data "aws_ec2_instance_type_offerings" "guest" {
  for_each      = var.guests
  location_type = "availability-zone"
  filter {
    name   = "instance-type"
    values = [each.value.instance_type]
  }
  lifecycle {
    postcondition {
      condition     = contains(self.locations, local.zones.a)
      error_message = "${each.value.instance_type} is not offered in ${local.zones.a}. Change the instance_type of the guest ${each.key}."
    }
  }
}

# The image takes the same way as the nodes' image. See image.tf.
resource "aws_s3_object" "guest_image" {
  for_each = var.guests
  bucket   = aws_s3_bucket.files.bucket
  key      = "${var.name}-guest-${each.key}-${substr(filesha256(each.value.image), 0, 16)}.raw"
  source   = each.value.image
}

resource "aws_ebs_snapshot_import" "guest" {
  for_each  = var.guests
  role_name = aws_iam_role_policy.import.role
  tags      = { Name = "${var.name}-guest-${each.key}-image" }
  disk_container {
    format = "RAW"
    user_bucket {
      s3_bucket = aws_s3_object.guest_image[each.key].bucket
      s3_key    = aws_s3_object.guest_image[each.key].key
    }
  }
}

resource "aws_ami" "guest" {
  for_each            = var.guests
  name                = trimsuffix(aws_s3_object.guest_image[each.key].key, ".raw")
  architecture        = "x86_64"
  virtualization_type = "hvm"
  boot_mode           = "uefi"
  tpm_support         = "v2.0"
  ena_support         = true
  root_device_name    = "/dev/xvda"
  ebs_block_device {
    device_name = "/dev/xvda"
    snapshot_id = aws_ebs_snapshot_import.guest[each.key].id
    volume_type = "gp3"
  }
}

resource "aws_security_group" "guest" {
  for_each = var.guests
  name     = "${var.name}-guest-${each.key}"
  vpc_id   = aws_vpc.cluster.id
}

resource "aws_vpc_security_group_ingress_rule" "guest" {
  for_each          = local.guest_rules
  security_group_id = aws_security_group.guest[each.value[0].guest].id
  cidr_ipv4         = each.value[0].network
  ip_protocol       = each.value[0].protocol
  from_port         = min(each.value[0].ports...)
  to_port           = max(each.value[0].ports...)
}

resource "aws_vpc_security_group_egress_rule" "guest" {
  for_each          = { for name, guest in var.guests : name => guest if !guest.isolated }
  security_group_id = aws_security_group.guest[each.key].id
  cidr_ipv4         = "0.0.0.0/0"
  ip_protocol       = "-1"
}

resource "aws_vpc_security_group_egress_rule" "isolated_guest" {
  for_each = {
    for pair in setproduct(keys(var.guests), local.slots) : join(" ", pair) => { guest = pair[0], slot = pair[1] }
    if var.guests[pair[0]].isolated
  }
  security_group_id = aws_security_group.guest[each.value.guest].id
  cidr_ipv4         = "${aws_eip.node[each.value.slot].public_ip}/32"
  ip_protocol       = "tcp"
  from_port         = local.api_port
  to_port           = local.api_port
}

# The card and its address outlive an instance.
resource "aws_network_interface" "guest" {
  for_each        = var.guests
  subnet_id       = aws_subnet.node["a"].id
  security_groups = [aws_security_group.guest[each.key].id]

  # A change of this text replaces the instance. replace_triggered_by can name only a resource that has the same key.
  description = local.data_disk_number[each.key] == 1 ? "" : "data disk ${local.data_disk_number[each.key]}"
}

resource "aws_eip" "guest" {
  for_each          = var.guests
  domain            = "vpc"
  network_interface = aws_network_interface.guest[each.key].id
  tags              = { Name = "${var.name}-guest-${each.key}" }
  depends_on        = [aws_route.internet]
}

# A guest calls the nodes' public addresses, so they see its public address.
resource "aws_vpc_security_group_ingress_rule" "api_for_guest" {
  for_each          = var.guests
  security_group_id = aws_security_group.node.id
  cidr_ipv4         = "${aws_eip.guest[each.key].public_ip}/32"
  ip_protocol       = "tcp"
  from_port         = local.api_port
  to_port           = local.api_port
}

resource "aws_instance" "guest" {
  for_each      = var.guests
  ami           = aws_ami.guest[each.key].id
  instance_type = data.aws_ec2_instance_type.guest[each.key].instance_type
  tags          = { Name = "${var.name}-guest-${each.key}" }
  primary_network_interface {
    network_interface_id = aws_network_interface.guest[each.key].id
  }
  metadata_options {
    http_endpoint = "disabled"
  }
  depends_on = [aws_eip.guest, data.aws_ec2_instance_type_offerings.guest]

  # OpenTofu would otherwise terminate the instance before it uploads a new image. The option -replace applies the new settings.
  # Another data disk needs a boot, and so a new instance, because stopping and starting one changes its measurements.
  lifecycle {
    ignore_changes       = all
    replace_triggered_by = [aws_network_interface.guest[each.key].description]
  }
}
