variable "operators" {
  description = "The operators' IPv4 networks, such as [\"203.0.113.7/32\"]. The first caller can claim an empty node, so list no other networks."
  type        = set(string)
  nullable    = false
  validation {
    condition     = length(var.operators) > 0 && alltrue([for net in var.operators : try(cidrsubnet(net, 0, 0) == net && startswith(cidrnetmask(net), "255.255."), false)])
    error_message = "Name at least one IPv4 network, of /16 or smaller. Write one address as 203.0.113.7/32."
  }
}

variable "clients" {
  description = "The IPv4 networks of apps, and of guests that this module does not create. Add them after bootstrap, because the API and the setup endpoint share a port."
  type        = set(string)
  default     = []
  validation {
    condition     = alltrue([for net in var.clients : try(cidrsubnet(net, 0, 0) == net && cidrnetmask(net) != "", false)])
    error_message = "Name IPv4 networks, such as 198.51.100.0/24."
  }
}

variable "monitors" {
  description = "The IPv4 networks of Prometheus. They reach only the management API, which needs a key."
  type        = set(string)
  default     = []
  validation {
    condition     = alltrue([for net in var.monitors : try(cidrsubnet(net, 0, 0) == net && cidrnetmask(net) != "", false)])
    error_message = "Name IPv4 networks, such as 198.51.100.0/24."
  }
}

variable "name" {
  description = "The prefix of each resource's name. It cannot change later."
  type        = string
  default     = "claviger"
  validation {
    condition     = can(regex("^[a-z][a-z0-9-]{0,23}$", var.name))
    error_message = "Write up to 24 lower-case letters, digits and hyphens, with a letter first."
  }
}

variable "zones" {
  description = "The zones of the nodes a, b and c, as letters after the region's name. They cannot change later."
  type        = list(string)
  default     = ["a", "b", "c"]
  validation {
    condition     = length(var.zones) == 3 && length(distinct(var.zones)) == 3
    error_message = "Name three different zones. Two instances in one zone can share a machine."
  }
}

variable "image" {
  description = "The unpacked disk of the profile node-disk. A node takes a new image only when you replace its instance."
  type        = string
  default     = "../../dist/image/claviger.raw"
  validation {
    condition     = fileexists(var.image) && endswith(var.image, ".raw")
    error_message = "Name a file that ends in .raw. Build it with deploy/image/build node-disk, or unpack claviger-node.raw.gz."
  }
}

variable "instance_type" {
  description = "An x86-64 type with NitroTPM. The default needs an account on a paid plan. A node takes a new type only when you replace its instance."
  type        = string
  default     = "c7i.large"
  validation {
    condition     = !can(regex("^t[0-9]", var.instance_type))
    error_message = "The TPM of a t3 has too little memory for an attestation document, so all T types are refused. Use c7i.large."
  }
}

variable "data_gib" {
  description = "The size of each data disk. A node reads its empty disk once, so begin small. The size can only grow."
  type        = number
  default     = 10
}

variable "guests" {
  description = "The guests by name. Add them after bootstrap. A guest takes a new image or type only when you replace its instance."
  type = map(object({
    image         = string                    # the file out/claviger.raw of 'claviger guest publish'
    ports         = set(string)               # such as [8443, "53/udp", "9000-9010"]
    clients       = optional(set(string), []) # the IPv4 networks that reach these ports, in addition to the operators
    instance_type = optional(string, "c7i.large")
    disks         = optional(map(number)) # GiB by number, such as { 1 = 10 }; of two disks, the guest copies the lower number to the higher
    data_gib      = optional(number)      # short for disks = { 1 = data_gib }; the default is 10
    data_snapshot = optional(string)      # the id of a snapshot; a new value replaces the data disk with a copy of it
    isolated      = optional(bool, false) # the guest can connect only to the nodes, as the rehearsal of a backup should
  }))
  default  = {}
  nullable = false
  validation {
    condition     = alltrue([for name in keys(var.guests) : can(regex("^[a-z][a-z0-9-]{0,23}$", name))])
    error_message = "Name each guest with up to 24 lower-case letters, digits and hyphens, with a letter first."
  }
  validation {
    condition     = alltrue([for guest in var.guests : try(fileexists(guest.image) && endswith(guest.image, ".raw"), false)])
    error_message = "A guest's image must be a file that ends in .raw. A relative path starts at the module's folder. 'claviger guest publish' builds the file."
  }
  validation {
    condition = alltrue([for port in flatten([for guest in var.guests : guest.ports]) :
      try(max(compact(regex("^([1-9][0-9]*)(?:-([1-9][0-9]*))?(?:/tcp|/udp)?$", port))...) <= 65535, false)
    ])
    error_message = "Write a guest's ports as in [8443, \"53/udp\", \"9000-9010\"]. Of a Compose mapping such as 443:8443, take the first number."
  }
  validation {
    condition     = alltrue([for net in flatten([for guest in var.guests : guest.clients]) : try(cidrsubnet(net, 0, 0) == net && cidrnetmask(net) != "", false)])
    error_message = "A guest's clients are IPv4 networks, such as 198.51.100.0/24."
  }
  validation {
    condition     = alltrue([for guest in var.guests : !can(regex("^t[0-9]", guest.instance_type))])
    error_message = "The TPM of a t3 has too little memory for an attestation document, so all T types are refused. Use c7i.large."
  }
  validation {
    condition = alltrue([for guest in var.guests :
      contains([1, 2], length(guest.disks)) && alltrue([for number in keys(guest.disks) : can(regex("^[1-9][0-9]{0,5}$", number))])
      if guest.disks != null
    ])
    error_message = "A guest has one or two disks, with numbers from 1 on, as in disks = { 1 = 10, 2 = 20 }. Delete the earlier disk before the next copy."
  }
  validation {
    condition     = alltrue([for guest in var.guests : guest.disks == null || guest.data_gib == null])
    error_message = "Give a guest either disks or data_gib. Write data_gib = 50 as disks = { 1 = 50 }."
  }
  validation {
    condition     = alltrue([for guest in var.guests : guest.data_snapshot == null || try(length(guest.disks), 1) == 1])
    error_message = "A guest with two disks cannot have a data_snapshot. Restore onto a single disk, and remove that setting before a copy."
  }
}

variable "delete_disks" {
  description = "The disks that you have removed from a guest on purpose, such as \"notes.1\". They are deleted, after a final snapshot."
  type        = set(string)
  default     = []
  nullable    = false
  validation {
    condition     = alltrue([for disk in var.delete_disks : can(regex("^[a-z][a-z0-9-]*\\.[1-9][0-9]*$", disk))])
    error_message = "Name a disk by its guest and its number, as in notes.1."
  }
}

variable "delete_guests" {
  description = "The guests that you have removed from guests on purpose. Their data disks are deleted, after a final snapshot."
  type        = set(string)
  default     = []
  nullable    = false
}

variable "shop_ssh_key" {
  description = "A file with a public SSH key. It adds the instance shop, which asks for a first key."
  type        = string
  default     = null
  validation {
    condition     = var.shop_ssh_key == null || can(regex("^(ssh|ecdsa|sk)-", file(pathexpand(var.shop_ssh_key))))
    error_message = "Name the file of a public key, such as ~/.ssh/id_ed25519.pub."
  }
}

variable "shop_program" {
  description = "The file claviger-guest, for the instance shop."
  type        = string
  default     = "../../dist/linux-amd64/claviger-guest"
}
