//go:build linux

package launcher

import (
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// object is a part of the OCI configuration that the launcher only writes.
type object = map[string]any

// kernelMounts are new instances, and not bind mounts. So /dev has no attestation device, and /sys has no configfs.
var kernelMounts = []ociMount{
	newMount("proc", "/proc", "nodev"),
	newMount("sysfs", "/sys", "nodev", "ro"),
	newMount("cgroup2", "/sys/fs/cgroup", "nodev", "ro"), // runtimes such as Java's read their limits here
	newMount("tmpfs", "/dev", "mode=755", "size=64m"),
	newMount("devpts", "/dev/pts", "newinstance", "ptmxmode=0666", "mode=0620", "gid=5"),
	newMount("mqueue", "/dev/mqueue", "nodev"),
}

// sandbox returns the section "linux" of the OCI configuration.
func sandbox(networkNamespace string) object {
	return object{
		"namespaces": []object{
			{"type": "mount"}, {"type": "pid"}, {"type": "ipc"}, {"type": "uts"}, {"type": "cgroup"},
			{"type": "network", "path": networkNamespace},
		},
		"maskedPaths": strings.Fields(`/proc/acpi /proc/interrupts /proc/kcore /proc/keys /proc/latency_stats /proc/scsi /proc/timer_list
			/sys/devices/virtual/powercap /sys/firmware`),
		"readonlyPaths": strings.Fields("/proc/bus /proc/fs /proc/irq /proc/sys /proc/sysrq-trigger"),
		"seccomp":       object{"defaultAction": "SCMP_ACT_ALLOW", "syscalls": deniedCalls()},
	}
}

// deniedCalls narrows the allowlist that the container inherits from its unit.
func deniedCalls() []object {
	rules := []object{
		deny("mount umount2 pivot_root fsopen fsconfig fsmount fspick move_mount open_tree mount_setattr setns", unix.EPERM),
		// Keyrings have no namespace, and cryptsetup uses them.
		deny("add_key keyctl request_key", unix.EPERM),
		deny("bpf io_uring_setup io_uring_enter io_uring_register perf_event_open syslog userfaultfd", unix.EPERM),
		// In a user namespace, a process would have all capabilities again.
		deny("clone unshare", unix.EPERM, object{"index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": unix.CLONE_NEWUSER, "valueTwo": unix.CLONE_NEWUSER}),
		// A filter cannot read the flags of clone3. With this error, the C library falls back to clone.
		deny("clone3", unix.ENOSYS),
		// Other address families would load modules, and AF_VSOCK would reach the host past the firewall.
		deny("socket socketpair", unix.EAFNOSUPPORT, object{"index": 0, "op": "SCMP_CMP_GT", "value": unix.AF_NETLINK}),
		// Without AUDIT_WRITE, sshd and login fail to write their records. With this error, they assume a kernel without auditing.
		deny("socket", unix.EPROTONOSUPPORT, object{"index": 0, "op": "SCMP_CMP_EQ", "value": unix.AF_NETLINK},
			object{"index": 2, "op": "SCMP_CMP_EQ", "value": unix.NETLINK_AUDIT}),
	}
	for family := range unix.AF_NETLINK {
		if !slices.Contains([]int{unix.AF_UNIX, unix.AF_INET, unix.AF_INET6}, family) {
			rules = append(rules, deny("socket socketpair", unix.EAFNOSUPPORT, object{"index": 0, "op": "SCMP_CMP_EQ", "value": family}))
		}
	}
	return rules
}

func deny(calls string, result unix.Errno, conditions ...object) object {
	rule := object{"names": strings.Fields(calls), "action": "SCMP_ACT_ERRNO", "errnoRet": int(result)}
	if len(conditions) > 0 {
		rule["args"] = conditions
	}
	return rule
}
