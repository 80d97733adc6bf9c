package container

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// These are Linux's names. Package syscall cannot provide them, because a manifest is also checked on other systems.
var (
	// signalNames is in the order of the signals' numbers, from 1.
	signalNames = strings.Fields(`HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM STKFLT CHLD CONT STOP TSTP TTIN TTOU
		URG XCPU XFSZ VTALRM PROF WINCH IO PWR SYS`)
	ulimitNames = strings.Fields(`as core cpu data fsize locks memlock msgqueue nice nofile nproc rss rtprio rttime sigpending stack`)
	// grantedCapabilities are Docker's defaults, without MKNOD, NET_RAW and AUDIT_WRITE.
	grantedCapabilities = strings.Fields(`CHOWN DAC_OVERRIDE FOWNER FSETID KILL NET_BIND_SERVICE SETFCAP SETGID SETPCAP SETUID SYS_CHROOT`)
	otherCapabilities   = strings.Fields(`AUDIT_CONTROL AUDIT_READ AUDIT_WRITE BLOCK_SUSPEND BPF CHECKPOINT_RESTORE DAC_READ_SEARCH IPC_LOCK
		IPC_OWNER LEASE LINUX_IMMUTABLE MAC_ADMIN MAC_OVERRIDE MKNOD NET_ADMIN NET_BROADCAST NET_RAW PERFMON SYSLOG SYS_ADMIN SYS_BOOT
		SYS_MODULE SYS_NICE SYS_PACCT SYS_PTRACE SYS_RAWIO SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG WAKE_ALARM`)
)

const (
	firstRealTimeSignal = 34
	lastSignal          = 64
)

// StopSignalNumber returns the signal that asks the service to stop.
func (s *Service) StopSignalNumber() (int, error) {
	return parseSignal(cmp.Or(s.StopSignal, "SIGTERM"))
}

// SignalNumber returns the signal that announces a new certificate.
func (t *TLS) SignalNumber() (int, error) { return parseSignal(cmp.Or(t.Signal, "SIGHUP")) }

func parseSignal(text string) (int, error) {
	name := strings.TrimPrefix(strings.ToUpper(text), "SIG")
	if i := slices.Index(signalNames, name); i >= 0 {
		return i + 1, nil
	}
	digits, isRealTime := strings.CutPrefix(name, "RTMIN+")
	number, err := strconv.ParseUint(digits, 10, 8)
	if isRealTime {
		number += firstRealTimeSignal
	}
	if err != nil || number == 0 || number > lastSignal {
		return 0, fmt.Errorf("unknown signal %q: use a name such as SIGINT", text)
	}
	return int(number), nil
}

func capabilityName(text string) string { return strings.TrimPrefix(strings.ToUpper(text), "CAP_") }

// IsGrantedCapability reports whether containers have a capability by default, so that CapAdd may name it.
func IsGrantedCapability(text string) bool {
	return slices.Contains(grantedCapabilities, capabilityName(text))
}

// Capabilities returns the capabilities that root has in the container, with names such as CAP_CHOWN.
func (s *Service) Capabilities() ([]string, error) { return s.selectCapabilities(grantedCapabilities) }

// BoundingCapabilities returns the bounding set, which also has NET_RAW and CapIgnored. Linux refuses to run a program whose file
// capabilities exceed this set, as those of ping would. With no_new_privs, no program gains more than Capabilities.
func (s *Service) BoundingCapabilities() ([]string, error) {
	bounding, err := s.selectCapabilities(slices.Concat(grantedCapabilities, []string{"NET_RAW"}))
	if err != nil {
		return nil, err
	}
	for _, text := range s.CapIgnored {
		bounding = append(bounding, "CAP_"+capabilityName(text))
	}
	return sortedSet(bounding), nil
}

func (s *Service) selectCapabilities(defaults []string) ([]string, error) {
	dropped := map[string]bool{}
	for _, text := range s.CapDrop {
		name := capabilityName(text)
		known := name == "ALL" || slices.Contains(slices.Concat(grantedCapabilities, otherCapabilities), name)
		if !known {
			return nil, fmt.Errorf("cap_drop: unknown capability %q", text)
		}
		dropped[name] = true
	}
	added := map[string]bool{}
	for _, text := range s.CapAdd {
		if !IsGrantedCapability(text) {
			return nil, fmt.Errorf("cap_add: a container cannot have %s, but only %s", text, strings.Join(grantedCapabilities, ", "))
		}
		added[capabilityName(text)] = true
	}
	kept := []string{}
	for _, name := range defaults {
		if added[name] || (!dropped[name] && !dropped["ALL"]) {
			kept = append(kept, "CAP_"+name)
		}
	}
	return kept, nil
}
