package prediction

import (
	"regexp"
	"strings"
)

// kataCPU is the CPU model that both of Kata's runtimes use for every SEV-SNP guest. It is part of the launch measurement.
const kataCPU = "EPYC-v4"

const (
	podWarning = "pods are an experiment: Kata 4.1 does not protect a pod's keys from its host, whatever the policy pins. " +
		"See docs/how-to/kubernetes.md, and use a guest image for real secrets"
	snpPodWeakness = "with Kata 4.1's firmware and kernel, the owner of any EPYC machine can run unmeasured code in the guest. No constraint prevents that on SEV-SNP"
)

// kernelParameter matches one parameter of a kernel command line, in which double quotes protect spaces.
var kernelParameter = regexp.MustCompile(`(?:[^\s"]|"[^"]*")+`)

// warnOfKata adds warnings about attacks on a pod that the measurements of its guest cannot rule out.
func (f *Flags) warnOfKata(v *view) {
	if v.Warning == "" {
		v.Warning = podWarning
	} else {
		v.Warning = podWarning + ". Also, " + v.Warning
	}
	if f.kind == snp {
		v.Weak = append(v.Weak, snpPodWeakness)
	}
	v.Weak = append(v.Weak, kataCommandLineWeaknesses(f.cmdline, f.initrd != "")...)
}

// kataCommandLineWeaknesses describes the known kernel parameters that let the host control a Kata guest. An empty result does
// not prove that the guest is safe.
func kataCommandLineWeaknesses(cmdline string, hasInitrd bool) (found []string) {
	var root, mapperTable string
	for _, parameter := range kernelParameter.FindAllString(cmdline, -1) {
		name, value, _ := strings.Cut(strings.ReplaceAll(parameter, `"`, ""), "=")
		isExtensionHash := strings.HasPrefix(name, "kata.extension.") && strings.HasSuffix(name, ".verity_params")
		switch {
		case name == "root":
			root = value
		case name == "dm-mod.create", name == "dm_mod.create":
			mapperTable = value
		case name == "agent.debug_console":
			found = append(found, "agent.debug_console gives the host a root shell in the guest. Turn the debug console off in Kata's configuration")
		case name == "agent.guest_components_procs" && value == "none":
			found = append(found, "with agent.guest_components_procs=none, nothing compares the init data with its hash. Remove that parameter")
		case isExtensionHash && value == "":
			found = append(found,
				name+" has no dm-verity hash, so the host can replace that extension image. Configure its hash, or use a guest image without extensions")
		}
	}
	hasVerityRoot := strings.HasPrefix(root, "/dev/dm-") && strings.Contains(mapperTable, " verity ")
	if root != "" && !hasVerityRoot && !hasInitrd {
		found = append(found,
			"root= names a device without a dm-verity table, so the host can replace the guest's root file system. Configure the image's dm-verity hash, or boot an initrd")
	}
	return found
}
