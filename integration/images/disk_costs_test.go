//go:build linux

package images

import (
	"fmt"
	"strconv"
	"strings"
)

// scratchDisks returns the arguments of 'claviger guest up' that attach the empty disks of testdata/disk/checks. Each holds 1 GiB.
func (d *diskSite) scratchDisks() string {
	var args strings.Builder
	args.WriteString(" --")
	for _, kind := range []string{"plain", "integrity"} {
		size := int64(1<<30 + luksHeaderSize)
		if kind == "integrity" {
			size += 24 << 20 // for the tags and the journal
		}
		for _, name := range []string{kind, kind + "-copy"} {
			fmt.Fprintf(&args, " -drive if=none,format=raw,id=%s,file=%q -device virtio-blk-pci,drive=%[1]s,serial=%[1]s", name, emptyDisk(d.t, size))
		}
	}
	return args.String()
}

// measureCosts logs what integrity costs, beside a disk without it in the same boot. It asserts no figure, because the emulator's
// processor limits them all.
func (d *diskSite) measureCosts() {
	if d.running == nil {
		d.running = d.bootDatabase("measure", d.upCommand()+d.scratchDisks())
	}
	for _, figure := range []struct{ function, text string }{
		{"time_format", "seconds to format 1 GiB"},
		{"time_copy", "seconds to copy 1 GiB to a new disk"},
		{"rate_of_writes", "MiB/s of sequential writes"},
		{"rate_of_pgbench", "transactions/s of pgbench"},
	} {
		measure := func(kind string) float64 {
			value, err := strconv.ParseFloat(d.running.runInShell("check "+figure.function+" "+kind), 64)
			must(d.t, err)
			return value
		}
		plain := measure("plain")
		integrity := measure("integrity")
		d.addToTranscript("# %s: %.1f with integrity, %.1f without, ratio %.2f; load averages %s", figure.text, integrity, plain, integrity/plain, loadAverages(d.t))
	}
}
