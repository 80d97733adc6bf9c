terraform {
  required_version = ">= 1.11"
  required_providers {
    aws = { source = "hashicorp/aws", version = "6.46.0" } # the version that the tests use
  }
}

data "aws_region" "current" {}

data "aws_ebs_encryption_by_default" "current" {}

data "aws_ec2_instance_type" "node" {
  instance_type = var.instance_type
  lifecycle {
    postcondition {
      condition     = self.nitro_tpm_support == "supported" && contains(self.supported_architectures, "x86_64")
      error_message = "${var.instance_type} lacks NitroTPM or x86-64. Set instance_type to c7i.large."
    }
  }
}

data "aws_ec2_instance_type_offerings" "node" {
  location_type = "availability-zone"
  filter {
    name   = "instance-type"
    values = [var.instance_type]
  }
  lifecycle {
    postcondition {
      condition     = length(setsubtract(values(local.zones), self.locations)) == 0
      error_message = "${var.instance_type} is offered only in [${join(", ", self.locations)}]. Change zones or instance_type."
    }
  }
}

locals {
  slots  = ["a", "b", "c"]
  region = data.aws_region.current.region
  zones  = zipmap(local.slots, [for letter in var.zones : "${local.region}${letter}"])
  layout = { name = var.name, zones = local.zones }
}

# A change of these values would destroy disks and addresses. So the state keeps the first values, and a plan with others fails.
resource "terraform_data" "layout" {
  input = local.layout
  lifecycle {
    ignore_changes = [input]
    postcondition {
      condition     = self.input == local.layout
      error_message = "Name, region and zones cannot change. Go back to ${jsonencode(self.input)}."
    }
  }
}

resource "aws_instance" "node" {
  for_each      = local.zones
  ami           = aws_ami.node.id
  instance_type = data.aws_ec2_instance_type.node.instance_type
  tags          = { Name = "${var.name}-${each.key}" }
  primary_network_interface {
    network_interface_id = aws_network_interface.node[each.key].id
  }
  metadata_options {
    http_endpoint = "disabled"
  }
  depends_on = [aws_eip.node, aws_route.internet]

  # The root secrets are in the nodes' memory, and stopping all of them ends the cluster. So no changed setting stops or replaces an
  # instance. The option -replace gives the new settings to one node.
  lifecycle {
    ignore_changes = all
  }
}

resource "aws_ebs_volume" "data" {
  for_each          = local.zones
  availability_zone = aws_subnet.node[each.key].availability_zone
  type              = "gp3"
  size              = var.data_gib
  tags              = { Name = "${var.name}-${each.key}-data" }

  # A node formats only a disk of zeros, and a new encrypted volume can read as random bytes. The node encrypts its archives itself.
  encrypted = false
  lifecycle {
    precondition {
      condition     = !data.aws_ebs_encryption_by_default.current.enabled
      error_message = "A node cannot format an encrypted volume. Switch off EBS encryption by default in this region."
    }
  }
}

resource "aws_volume_attachment" "data" {
  for_each                       = local.zones
  instance_id                    = aws_instance.node[each.key].id
  volume_id                      = aws_ebs_volume.data[each.key].id
  device_name                    = "/dev/sdf"
  stop_instance_before_detaching = true # The node hands over, and leaves a clean file system.
}
