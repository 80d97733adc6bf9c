locals {
  guest_disk_tags = { GuestOf = aws_vpc.cluster.id }

  # Of a guest's disks, the one with the highest number is the data disk. Another one is the source of its copy.
  disk_sizes       = { for name, guest in var.guests : name => coalesce(guest.disks, tomap({ 1 = coalesce(guest.data_gib, 10) })) }
  data_disk_number = { for name, sizes in local.disk_sizes : name => max(keys(sizes)...) }

  # The key of a disk is GUEST.NUMBER, and only GUEST for the first.
  guest_disks = merge([for name, sizes in local.disk_sizes : {
    for number, gib in sizes : trimsuffix("${name}.${number}", ".1") => {
      guest = name
      gib   = gib
      role  = tonumber(number) == local.data_disk_number[name] ? "data" : "previous"
    }
  }]...)
  data_disk     = { for key, disk in local.guest_disks : disk.guest => key if disk.role == "data" }
  previous_disk = { for key, disk in local.guest_disks : disk.guest => key if disk.role == "previous" }
}

# OpenTofu deletes a disk before it creates the next one, so an unusable snapshot must fail the plan.
data "aws_ebs_snapshot" "guest_data" {
  for_each     = { for name, guest in var.guests : name => guest if guest.data_snapshot != null }
  snapshot_ids = [each.value.data_snapshot]
  lifecycle {
    postcondition {
      condition     = self.state == "completed"
      error_message = "The data_snapshot of the guest ${each.key} is ${self.state}. Wait until it is completed, or name another one."
    }
    postcondition {
      condition     = self.volume_size <= local.guest_disks[local.data_disk[each.key]].gib
      error_message = "The data_snapshot of the guest ${each.key} does not fit on its disk. Give the disk ${self.volume_size} GiB or more."
    }
    postcondition {
      condition     = !self.encrypted
      error_message = "AWS has encrypted the data_snapshot of the guest ${each.key}, so each plan would replace the disk again. Name an unencrypted snapshot."
    }
  }
}

resource "aws_ebs_volume" "guest" {
  for_each          = local.guest_disks
  availability_zone = aws_subnet.node["a"].availability_zone
  type              = "gp3"
  size              = each.value.gib
  snapshot_id       = var.guests[each.value.guest].data_snapshot == null ? null : data.aws_ebs_snapshot.guest_data[each.value.guest].id # null keeps a restored disk
  final_snapshot    = true
  tags              = merge(local.guest_disk_tags, { Name = "${var.name}-guest-${each.value.guest}-${each.value.role}", Guest = each.key })

  # A guest formats only a disk of zeros, and encrypts the disk itself.
  encrypted = false

  # The deletion waits for the final snapshot, and a disk's first snapshot can take hours.
  timeouts {
    delete = "3h"
  }
  lifecycle {
    precondition {
      condition     = !data.aws_ebs_encryption_by_default.current.enabled
      error_message = "A guest cannot format an encrypted volume. Switch off EBS encryption by default in this region."
    }
    precondition {
      condition     = each.value.gib <= local.guest_disks[local.data_disk[each.value.guest]].gib
      error_message = "The new disk of the guest ${each.value.guest} is too small for a copy. Give it ${each.value.gib} GiB, or 10% more if the earlier disk lacks integrity protection."
    }
  }
}

# The guest knows this disk by its device name, and never mounts it. So it can be detached while the guest runs.
resource "aws_volume_attachment" "guest_previous" {
  for_each    = local.previous_disk
  instance_id = aws_instance.guest[each.key].id
  volume_id   = aws_ebs_volume.guest[each.value].id
  device_name = "/dev/sdp"
}

resource "aws_volume_attachment" "guest" {
  for_each                       = var.guests
  instance_id                    = aws_instance.guest[each.key].id
  volume_id                      = aws_ebs_volume.guest[local.data_disk[each.key]].id
  device_name                    = "/dev/sdf"
  stop_instance_before_detaching = true # The services stop, and leave a clean file system.

  # The instance is already booting, and waits only for this disk. If it found an empty one alone, it would start without its data.
  depends_on = [aws_volume_attachment.guest_previous]
}

# The output guests compares these two lists. They name the VPC through a local value, and have no conditions of their own.
# Otherwise a pending change of the VPC would postpone them until the plan is being applied.
data "aws_ebs_volumes" "all_guests" {
  tags = local.guest_disk_tags
}

data "aws_ebs_volumes" "named_guests" {
  tags = data.aws_ebs_volumes.all_guests.tags
  filter {
    name = "tag:Guest"
    values = setunion(
      keys(local.guest_disks),
      [for disk in var.delete_disks : trimsuffix(disk, ".1")],
      flatten([for name in var.delete_guests : [name, "${name}.*"] if !contains(keys(var.guests), name)]),
      ["-"], # a filter needs at least one value
    )
  }
}
