package repair

import (
	"fmt"
	"reflect"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/policy"
	"github.com/claviger/claviger/cmd/claviger/internal/repair/plan"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const unverified = "a host can cause this report with outdated or forged data, so compare it with your own records"

// reportedRefusals lists the refusals that neither the cluster's state nor the steps have resolved. A report is only a workload's
// word, so it leads to advice and never to a signature.
func (c *command) reportedRefusals(p *api.Policy, repaired *plan.Plan) (tasks []plan.Task) {
	usage := c.options.Usage
	if usage == nil {
		return nil
	}
	for _, h := range usage.Holders {
		if h.Wanted == nil || h.Build == nil || h.Wanted.Counter <= p.Retired || isRevoked(repaired.Document, usage, h.Build) {
			continue
		}
		w, name := h.Wanted, h.Name[:max(0, strings.LastIndexByte(h.Name, '@'))]
		task := plan.Task{Kind: "refusal", Name: name, Says: []string{fmt.Sprintf("the key %s was refused to %s", name, cluster.BuildText(*h.Build)), policy.WantedText(w)}}
		hasRoot := w.Generation <= c.now.Generation && (w.Root.IsZero() || slices.Contains(c.now.GenerationIDs, w.Root))
		switch {
		case w.Reason == api.WantedConflict:
			task.Kind, task.Name = "conflict", api.HolderProgram+":"+name
			for _, held := range usage.Holders {
				if held.Kind == api.HolderProgram && held.Name == name {
					task.Says = append(task.Says, fmt.Sprintf("the cluster has version %d.%d", held.Generation, held.Counter))
					if held.Counter == w.Counter && w.Counter > 1 {
						task.Says = append(task.Says, "a restored map may need an older version, unless all the data is from one backup; retire nothing until the data opens")
					}
				}
			}
			task.Says = append(task.Says, unverified, "choose the version that its data has, for example:")
			task.Command = []string{"repair", p.ID.String(), "--move", fmt.Sprintf("%s=%d.%d", task.Name, max(w.Generation, 1), w.Counter)}
		case !hasRoot:
			task.Says = append(task.Says, "the cluster lacks this root: recover again with the newest roots-*.wrapped")
		case w.Counter <= p.Counter && (p.RootOf(w.Counter) == w.Generation || w.Reason == api.WantedMissing && w.Root.IsZero()),
			slices.ContainsFunc(repaired.Steps, func(s plan.Step) bool { return s.Kind == govern.RotateKeys && s.Counter == w.Counter }):
			continue
		default:
			if w.Counter <= p.Counter {
				task.Says = append(task.Says, fmt.Sprintf("WARNING: the version has root %d now, so this command CHANGES its keys for all workloads", p.RootOf(w.Counter)))
			}
			task.Says = append(task.Says, unverified, "add a --journal that has this rotation, or repeat it by hand:")
			if task.Command = []string{"key", "rotate", p.ID.String(), "--counter", fmt.Sprint(w.Counter)}; !w.Root.IsZero() {
				task.Command = append(task.Command, "--generation", fmt.Sprint(w.Generation))
			}
		}
		tasks = append(tasks, task)
	}
	return tasks
}

// isRevoked reports whether the repaired document excludes a build, which the loss may have allowed again. A report has only
// measurements. So for a document that names signers, this relies on the evidence that the nodes have seen.
func isRevoked(d *govern.Document, usage *api.Usage, build *api.Build) bool {
	mayAllow := func(a govern.Alternative) bool {
		switch {
		case a.SGX != nil:
			return matches(a.SGX.Enclave, build.Measurement)
		case a.TDX != nil:
			return a.TDX.MRTD == build.Measurement && (len(build.RTMR) < 3 || matches(a.TDX.RTMR1, build.RTMR[1]) && matches(a.TDX.RTMR2, build.RTMR[2]))
		case a.SNP != nil:
			return matches(a.SNP.Measurement, build.Measurement) && (build.HostData == "" || matches(a.SNP.HostData, build.HostData))
		}
		return a.NitroTPM != nil && a.NitroTPM.PCR4 == build.Measurement || a.Nitro != nil && a.Nitro.PCR0 == build.Measurement
	}
	// TDX pods that share a guest image have the same build, so the evidence of a revoked pod says nothing about this one.
	if slices.ContainsFunc(d.Allow, func(a govern.Alternative) bool { return mayAllow(a) && a.TDX != nil && a.TDX.ConfigID != "" }) {
		return false
	}
	return !slices.ContainsFunc(d.Allow, mayAllow) || slices.ContainsFunc(usage.Evidence, func(w api.PolicyWitness) bool { return !w.Would && reflect.DeepEqual(w.Build, *build) })
}

func matches(demanded, measured string) bool { return demanded == "" || demanded == measured }
