output "nodes" {
  description = "The flags for 'claviger cluster init' and 'claviger report', in the order of the slots."
  value       = join(" ", [for slot in local.slots : "--node ${aws_eip.node[slot].public_ip}"])
}

output "shop" {
  description = "The destination for ssh."
  value       = one([for address in aws_eip.shop : "ubuntu@${address.public_ip}"])
}

output "instances" {
  description = "The instance of each slot. 'aws ec2 get-console-output --latest --instance-id' shows its log."
  value       = { for slot, node in aws_instance.node : slot => node.id }
}

output "outdated" {
  description = "The slots whose instance still has an earlier image or type."
  value       = [for slot, node in aws_instance.node : slot if node.ami != aws_ami.node.id || node.instance_type != var.instance_type]
}

output "security_group" {
  description = "The nodes' group, for more rules, such as those for a node elsewhere."
  value       = aws_security_group.node.id
}

output "guests" {
  description = "Each guest's address and instance, and whether that instance still has an earlier image or type."
  value = length(var.guests) == 0 ? null : { for name, guest in var.guests : name => {
    address  = aws_eip.guest[name].public_ip
    instance = aws_instance.guest[name].id
    outdated = aws_instance.guest[name].ami != aws_ami.guest[name].id || aws_instance.guest[name].instance_type != guest.instance_type
  } }

  # A forgotten -var or a mistyped name must not delete a guest's data. prevent_destroy would also forbid 'tofu destroy'.
  precondition {
    condition     = length(setsubtract(data.aws_ebs_volumes.all_guests.ids, data.aws_ebs_volumes.named_guests.ids)) == 0
    error_message = "This plan would delete the data disk of a guest, or an earlier disk, which the variable guests lacks. Put that variable into terraform.tfvars; 'tofu output guests' lists the names. To delete a guest or one of its disks on purpose, name it in delete_guests or delete_disks."
  }
}
