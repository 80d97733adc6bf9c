package repair

import (
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/history"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

const unverifiedReportNote = "a host can cause this report with outdated or forged data, so compare it with your own records"

// reportedRefusals returns a task for each key that a workload reports as refused, unless the cluster's state or the planned
// steps resolve the refusal. Such a report cannot be verified, so it leads only to advice, and never to a signature.
func (r *policyRepair) reportedRefusals(p *api.Policy, repaired *history.Plan) (tasks []history.Task) {
	usage := r.options.Usage
	if usage == nil {
		return nil
	}
	for _, h := range usage.Holders {
		if h.Wanted == nil || h.Build == nil {
			continue // not a report of a refusal
		}
		if h.Wanted.Counter <= p.Retired || isRevoked(repaired.Document, usage, h.Build) {
			continue
		}
		name := admin.RefusedKeyName(&h)
		task := history.Task{Kind: "refusal", Name: name, Says: []string{fmt.Sprintf("the key %s was refused to %s", name, clusterstatus.BuildText(*h.Build))}}
		var open bool
		if h.Wanted.Reason == api.WantedConflict {
			open = r.adviseOnConflict(&task, p, h.Wanted)
		} else {
			open = r.adviseOnRotation(&task, p, repaired, h.Wanted)
		}
		if open {
			tasks = append(tasks, task)
		}
	}
	return tasks
}

// adviseOnConflict completes the task for a key name whose version is in doubt, and reports whether the task is still open. It
// suggests a command only if nothing contradicts the version in the workload's key record, which the workload stores beside
// its data.
func (r *policyRepair) adviseOnConflict(task *history.Task, p *api.Policy, w *api.Wanted) (open bool) {
	name := task.Name
	task.Kind = "conflict"
	task.Name = api.HolderProgram + ":" + name
	pinned := r.pinnedVersion(name)
	isPinned := pinned.Counter != 0
	choose := fmt.Sprintf("try the versions on a copy of the data, and choose the one that opens it with --move %s=VERSION", task.Name)

	if candidates, ambiguous := r.candidatesOf(p, w, pinned); ambiguous {
		if !r.AwaitsAllStarted || isPinned {
			return false // the name has received a version since the report
		}
		if !slices.Contains(r.ambiguous, task.Name) {
			r.ambiguous = append(r.ambiguous, task.Name)
		}
		task.Says = append(task.Says, "the recovery may have lost its version, which could be "+candidates.Text(), choose,
			fmt.Sprintf("if the key has never encrypted anything, choose the newest version, which is %d", p.Counter))
		return true
	}

	hasKeyRecord := !w.Root.IsZero() // only a key record names a root
	transitKey, hasPrefix := strings.CutPrefix(name, admin.TransitPrefix)
	ofTransit := hasPrefix && !strings.Contains(transitKey, "/") // an app called "transit" has names such as transit/key/db
	if ofTransit && !hasKeyRecord && w.Counter < pinned.Counter {
		// Trying the versions would prove nothing, because a forged ciphertext opens too.
		task.Says = append(task.Says,
			fmt.Sprintf("a caller of the agent has named version %d, but min_decryption_version is %d", w.Counter, pinned.Counter),
			"any caller can cause this report, and a revoked build can forge ciphertexts and signatures that the older version accepts",
			"only if your own records show that data still has an older version, lower the setting, rewrap that data, and raise the setting again",
			fmt.Sprintf("otherwise keep the setting, and end this report with --move %s=%s", task.Name, workloadkeys.VersionText(pinned)))
		return true
	}

	task.Says = append(task.Says, admin.WantedText(w))
	if isPinned {
		task.Says = append(task.Says, "the cluster has version "+workloadkeys.VersionText(pinned))
	}
	if pinned.Counter == w.Counter && w.Counter > 1 {
		task.Says = append(task.Says, "a restored map may need an older version, unless all the data is from one backup; retire nothing until the data opens")
	}
	if isPinned || !hasKeyRecord || r.isContradicted(name, w) {
		task.Says = append(task.Says, unverifiedReportNote, choose)
		return true
	}
	wanted := api.Version{Generation: w.Generation, Counter: w.Counter}
	task.Says = append(task.Says, unverifiedReportNote, "its key record names this version, and the cluster has none:")
	task.Command = []string{"repair", p.ID.String(), "--move", task.Name + "=" + workloadkeys.VersionText(wanted)}
	task.Command = append(task.Command, r.keyFlags()...)
	return true
}

// pinnedVersion returns the version that the cluster has pinned for a key name, or the zero version.
func (r *policyRepair) pinnedVersion(name string) api.Version {
	for _, h := range r.options.Usage.Holders {
		if h.Kind == api.HolderProgram && h.Name == name {
			return api.Version{Generation: h.Generation, Counter: h.Counter}
		}
	}
	return api.Version{}
}

// candidatesOf returns the versions that the workload's key could have. ambiguous is true if the report w comes from a
// workload that does not know its version. A workload of release 0.10.0 does not mark its report as ambiguous. It
// reports the oldest candidate like any other conflict, but without a root, because it has no key record.
func (r *policyRepair) candidatesOf(p *api.Policy, w *api.Wanted, pinned api.Version) (_ workloadkeys.Candidates, ambiguous bool) {
	if candidates, marked := workloadkeys.ReportedCandidates(w); marked {
		return candidates, true
	}
	candidates := workloadkeys.Candidates{
		Oldest: api.Version{Generation: w.Generation, Counter: w.Counter},
		Newest: api.Version{Generation: max(w.Generation, r.loss.To), Counter: max(w.Counter, p.Counter)},
	}
	unrecorded := pinned.Counter == 0 && w.Root.IsZero()
	return candidates, r.AwaitsAllStarted && unrecorded && candidates.Oldest != candidates.Newest
}

// isContradicted reports whether another workload needs a different version of the key name. It also returns true if the
// list of holders was truncated, because such a workload may then be missing from it.
func (r *policyRepair) isContradicted(name string, w *api.Wanted) bool {
	usage := r.options.Usage
	return usage.MoreHolders > 0 || slices.ContainsFunc(usage.Holders, func(h api.PolicyHolder) bool {
		if h.Wanted == nil || h.Wanted.Reason != api.WantedConflict || admin.RefusedKeyName(&h) != name {
			return false
		}
		return *h.Wanted != *w
	})
}

// adviseOnRotation completes the task for a version that the cluster does not have, or derives from another root. It reports
// whether the task is still open. It suggests a command only for the next version, and only if the report names its root.
func (r *policyRepair) adviseOnRotation(task *history.Task, p *api.Policy, repaired *history.Plan, w *api.Wanted) (open bool) {
	task.Says = append(task.Says, admin.WantedText(w))
	hasRoot := w.Generation <= r.state.Generation && (w.Root.IsZero() || slices.Contains(r.state.GenerationIDs, w.Root))
	if !hasRoot {
		task.Says = append(task.Says, unverifiedReportNote,
			"the cluster lacks this root, but damaged data can name a root that never existed, so try another copy first",
			"only if your own records show a recovery that made this root, recover again with its roots-*.wrapped")
		return true
	}
	exists := w.Counter <= p.Counter
	anyRootFits := w.Reason == api.WantedMissing && w.Root.IsZero()
	isRepeated := slices.ContainsFunc(repaired.Steps, func(s history.Step) bool { return s.Kind == govern.RotateKeys && s.Counter == w.Counter })
	isAvailable := exists && (anyRootFits || p.RootOf(w.Counter) == w.Generation)
	if isRepeated || isAvailable {
		return false
	}

	task.Says = append(task.Says, unverifiedReportNote)
	switch {
	case exists:
		task.Says = append(task.Says,
			fmt.Sprintf("WARNING: the version has root %d now, and another root CHANGES its keys for all workloads", p.RootOf(w.Counter)),
			"add a --journal that has the original rotation, or see 'claviger key rotate --help'")
	case w.Counter > p.Counter+1:
		task.Says = append(task.Says,
			fmt.Sprintf("add a --journal that has the rotations to the versions %d to %d, or see 'claviger key rotate --help'", p.Counter+1, w.Counter))
	case w.Root.IsZero():
		task.Says = append(task.Says, "the report does not name its root: add a --journal that has this rotation, or see 'claviger key rotate --help'")
	default:
		task.Says = append(task.Says, "add a --journal that has this rotation, or repeat it by hand:")
		task.Command = []string{"key", "rotate", p.ID.String(), "--key-version", fmt.Sprint(w.Counter), "--generation", fmt.Sprint(w.Generation)}
	}
	return true
}

// isRevoked reports whether the repaired document excludes a build, which the loss may have allowed again. A report of a
// refusal has only measurements. Where they do not exclude the build, as under a signer's entry, isRevoked relies on the evidence
// that the nodes have seen.
func isRevoked(d *govern.Document, usage *api.Usage, reported *api.Build) bool {
	build := buildmatch.OfUsage(*reported)
	mayBeAllowed := false
	for _, entry := range d.Allow {
		result := buildmatch.Compare(entry, build)
		// TDX pods that share a guest image have the same build, so the evidence of a revoked pod says nothing about this one.
		if slices.Contains(result.Unrecorded, buildmatch.ConfigID) {
			return false
		}
		if result.Verdict != buildmatch.Contradicts {
			mayBeAllowed = true
		}
	}
	return !mayBeAllowed || hasOnlyRefusedEvidence(usage, build)
}

// hasOnlyRefusedEvidence reports whether the nodes have seen evidence of a build, and the repaired document would refuse all of
// it. One build can have several kinds of evidence, such as from a revoked firmware and from its successor.
func hasOnlyRefusedEvidence(usage *api.Usage, build buildmatch.Build) bool {
	seen := false
	for _, evidence := range usage.Evidence {
		if !buildmatch.OfUsage(evidence.Build).Includes(build) {
			continue
		}
		if evidence.Would {
			return false
		}
		seen = true
	}
	return seen
}
