package admin

import (
	"context"
	"fmt"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/claviger/internal/gate"
	"github.com/claviger/claviger/internal/workload/workloadkeys"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// effectsOnHolders asks the cluster how a statement would affect the holders of keys, if it retires or disables key versions.
// It returns nothing for other statements.
func effectsOnHolders(ctx context.Context, v *connect.View, st *govern.Statement) (says []string, err error) {
	if st.Kind != govern.RetireKeys && st.Kind != govern.DisableKeys {
		return nil, nil
	}
	versions, err := v.Client.Versions(ctx, api.VersionsRequest{Constraint: "POLICY:" + st.Policy.String(), Retire: st.Counter})
	if err != nil {
		return nil, err
	}
	r := versions.Retirement
	if r == nil {
		return []string{"the cluster does NOT KNOW who needs these keys: it records that once all of its nodes are updated"}, nil
	}
	inventory := "see 'claviger key inventory " + st.Name + " --key YOUR_KEY'"
	const publicKeys = "the cluster stops returning their public keys: save those that verify old signatures first"
	if st.Kind == govern.DisableKeys {
		backups := uint64(len(r.Backups)) + r.MoreBackups
		return []string{fmt.Sprintf("holders that still need these keys: %d, and backups: %d; %s", r.Holders, backups, inventory), publicKeys}, nil
	}
	if r.Holders > 0 {
		says = append(says, fmt.Sprintf("holders that still need these keys: %d; %s", r.Holders, inventory))
	}
	for _, name := range r.Backups {
		says = append(says, "INVALIDATES backup "+name)
	}
	if r.MoreBackups > 0 {
		says = append(says, fmt.Sprintf("INVALIDATES %d more backups", r.MoreBackups))
	}
	return append(says,
		fmt.Sprintf("any other backup that uses version %d or earlier also becomes unreadable", st.Counter),
		"this does not erase old copies of a disk that 0.14.0 or earlier has rekeyed: they still open with its newer header",
		publicKeys,
	), nil
}

// isSharedByCopies reports whether a holder stands for all copies of a disk. Guests up to release 0.12.0 name it KEY@UUID.
// Later ones have a holder KEY@UUID/COPY for each copy.
func isSharedByCopies(h *api.PolicyHolder) bool {
	afterKey := h.Name[strings.LastIndexByte(h.Name, '@')+1:]
	return h.Kind == api.HolderDisk && !strings.Contains(afterKey, "/")
}

// integrityNote returns the inventory's remark on a disk that is not known to have integrity protection. A guest ends the holder's
// name with +integrity if the disk has it. Guests up to release 0.14.0 never do.
func integrityNote(h *api.PolicyHolder) string {
	if h.Kind != api.HolderDisk || strings.HasSuffix(h.Name, "+integrity") {
		return ""
	}
	return "; NO INTEGRITY PROTECTION recorded"
}

// warnOfRootChange warns if a rotation gives an existing key version a different root.
func (p *Plan) warnOfRootChange() {
	if st := p.Parsed; p.changesRoot() {
		const format = "version %d exists with root %d, so its keys CHANGE; 'claviger key inventory %s --key YOUR_KEY' lists its holders"
		p.warn(gate.Warning{Code: gate.WarnKeysChange, Text: fmt.Sprintf(format, st.Counter, p.Current.RootOf(st.Counter), st.Name)})
	}
}

// TransitPrefix begins the names under which the agent derives its transit keys.
const TransitPrefix = "transit/"

// WantedText says which version a refused workload needs, and why it did not get it.
func WantedText(w *api.Wanted) string {
	if candidates, ambiguous := workloadkeys.ReportedCandidates(w); ambiguous {
		return "a recovery may have lost its version, which could be " + candidates.Text()
	}
	text := "it needs version " + gate.VersionText(w.Generation, w.Counter)
	if !w.Root.IsZero() {
		text += fmt.Sprintf(" of root %.16s", w.Root)
	}
	switch w.Reason {
	case api.WantedMissing:
		text += ", which the cluster does not have"
	case api.WantedRoot:
		text += ", but the version has another root now"
	case api.WantedConflict:
		text += ", but its data, its key record and the cluster do not agree on a version"
	}
	return text
}

// HolderText returns the line that describes a holder in the inventory.
func HolderText(h *api.PolicyHolder) string {
	name := api.Holder{Kind: h.Kind, Name: h.Name}
	switch {
	case h.Kind == api.HolderBuild && h.Name == api.EarlierBuilds:
		return fmt.Sprintf("may be needed by %s: workloads that predate the cluster's records", name)
	case h.Kind == api.HolderBuild && h.Name == api.LostHolders:
		return fmt.Sprintf("may be needed by %s: disks and programs whose records a recovery has lost", name)
	case h.Kind == api.HolderBuild && h.Name == api.OtherHolders:
		return fmt.Sprintf("may be needed by %s: further workloads that exceed the inventory's capacity", name)
	case h.Build != nil && h.Wanted != nil:
		return fmt.Sprintf("REFUSED to %s: %s on machine %s, last at %s; %s; see 'claviger repair'",
			name, clusterstatus.BuildText(*h.Build), h.Platform, h.Time.Format(time.RFC3339), WantedText(h.Wanted))
	case h.Build != nil && h.Kind == api.HolderAsked:
		return fmt.Sprintf("REFUSED to %s: %s on machine %s, last at %s",
			name, clusterstatus.BuildText(*h.Build), h.Platform, h.Time.Format(time.RFC3339))
	case h.Build != nil && h.Kind == api.HolderHandover:
		return fmt.Sprintf("needed by %s, which WAITS for 'claviger key handover': offered by %s at %s",
			name, clusterstatus.BuildText(*h.Build), h.Time.Format(time.RFC3339))
	case h.Build != nil && h.Signed:
		return fmt.Sprintf("needed by %s, a signed handover of %s, which knows the key forever", name, clusterstatus.BuildText(*h.Build))
	case h.HandedOver:
		return fmt.Sprintf("needed by %s, an UNSIGNED handover: the build that made it knows the key forever", name)
	case h.Build != nil:
		return fmt.Sprintf("may be needed by %s, %s, which does not report which version it needs", name, clusterstatus.BuildText(*h.Build))
	case h.Kind == api.HolderBackup:
		return fmt.Sprintf("opens %s", name)
	case h.Kind == api.HolderDisk && strings.HasSuffix(h.Name, "/was-copied"):
		return fmt.Sprintf("needed by %s, version %s, as the source of a copy", name, gate.VersionText(h.Generation, h.Counter))
	case isSharedByCopies(h):
		return fmt.Sprintf("needed by %s, version %s, as last recorded for any copy by a guest of 0.12.0 or earlier%s",
			name, gate.VersionText(h.Generation, h.Counter), integrityNote(h))
	}
	return fmt.Sprintf("needed by %s, version %s%s", name, gate.VersionText(h.Generation, h.Counter), integrityNote(h))
}
