package kds

import (
	"context"
	"crypto/sha256"
	"encoding/hex"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/internal/framing"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/state"
)

// firmwareWatch finds the keys that would be lost if a cloud provider updated its VM firmware. It also finds the policies
// that would then need new signatures. Keys and policies are affected if they name a firmware "by value", that is by its
// measurement and not by its signer. The watch only warns, and affects no key release. See "Warnings decide nothing" in DESIGN.md.
type firmwareWatch struct {
	started        time.Time
	keys, policies firmwareUses // separate tables, so that unknown clients cannot use up the capacity for policies

	mu       sync.Mutex
	verdicts map[api.ID]policyVerdict // guarded by mu; one entry for each policy in the table policies

	lastReport atomic.Pointer[datedReport] // nil while the tables are small
}

// Every reply of Service.Cluster includes the firmware report, and older clients ask for that reply every 15 seconds. So
// the report is cached once the tables are large.
const (
	cacheReportFrom = 64 // number of policies
	cacheReportFor  = 10 * time.Second
)

type datedReport struct {
	api.FirmwareReport
	at time.Time
}

// policyVerdict caches whether a policy names a firmware by value. It is valid until the policy's next statement.
type policyVerdict struct {
	lastStatement [32]byte
	name          string
	byValue       bool
}

// noteRelease records a key release to a VM, unless the constraint is known to survive a firmware update.
func (w *firmwareWatch) noteRelease(c *condition, request releaseRequest, claims *attest.Claims, now time.Time) {
	switch {
	case claims.SGX != nil || claims.Nitro != nil: // the measurements of SGX and Nitro contain no firmware of a provider
	case c.policy != nil:
		// A key's name and purpose apply only to the table of keys.
		const noKeyName, noPurpose = "", ""
		w.policies.noteUse(c.policy.ID, noKeyName, noPurpose, claims, now)
	case !namesSigner(c.binding.Text, claims):
		purpose := request.purpose.String()
		id := sha256.Sum256(framing.Fields("claviger/firmware-use/v1", []byte(c.binding.Text), []byte(request.name), []byte(purpose)))
		w.keys.noteUse(id, request.name, purpose, claims, now)
	}
}

// namesSigner reports whether a canonical constraint names the signer of this VM's firmware.
func namesSigner(constraint string, claims *attest.Claims) bool {
	return claims.SNP != nil && claims.SNP.IDKeyDigest != [48]byte{} &&
		strings.Contains(constraint, "SNPKEY:"+hex.EncodeToString(claims.SNP.IDKeyDigest[:]))
}

// constraintByValue reports whether a canonical constraint identifies the firmware of VMs only by its measurement, and not by its
// signer.
func constraintByValue(constraint string) bool {
	has := func(token string) bool { return strings.Contains(" "+constraint, " "+token+":") }
	return has("TD") || (has("SNP") && !has("SNPKEY"))
}

// alternativeByValue is constraintByValue for an alternative of a policy.
func alternativeByValue(a govern.Alternative) bool {
	return a.TDX != nil || (a.SNP != nil && a.SNP.IDKey == "")
}

// policiesByValue returns the recently used policies that name a VM's firmware by its measurement. It parses a document again only
// after a new statement.
func (w *firmwareWatch) policiesByValue(machine *state.Machine, now time.Time) map[api.ID]firmwareUse {
	uses := w.policies.copyUses(now)
	verdicts := make(map[api.ID]policyVerdict, len(uses))
	w.mu.Lock()
	defer w.mu.Unlock()
	for id, use := range uses {
		v := w.verdicts[id]
		if p, ok := machine.Policy(id); ok && p.Last != v.lastStatement {
			d, err := p.Document()
			v = policyVerdict{
				lastStatement: p.Last,
				name:          p.Name,
				byValue:       err != nil || slices.ContainsFunc(d.Allow, alternativeByValue), // warn if the document cannot be read
			}
		}
		verdicts[id] = v
		if !v.byValue {
			delete(uses, id)
			continue
		}
		use.name = v.name
		uses[id] = use
	}
	w.verdicts = verdicts
	return uses
}

// firmwareReport returns only counts, and no names, because the report is public.
func (s *Service) firmwareReport(view state.View) api.FirmwareReport {
	w := &s.firmware
	now := s.judge.Now()
	if last := w.lastReport.Load(); last != nil && now.Sub(last.at).Abs() < cacheReportFor {
		return last.FirmwareReport
	}
	keys, keysIncomplete := w.keys.count(now)
	trackedPolicies, policiesIncomplete := w.policies.count(now)
	since := now.Add(-firmwareUseLifetime)
	if w.started.After(since) {
		since = w.started
	}
	report := api.FirmwareReport{
		Since:      since.UTC().Truncate(time.Minute),
		Keys:       keys,
		Policies:   len(w.policiesByValue(s.machine, now)),
		NodePolicy: slices.ContainsFunc(view.NodePolicyText, constraintByValue),
		Incomplete: keysIncomplete || policiesIncomplete,
	}
	if trackedPolicies >= cacheReportFrom {
		w.lastReport.Store(&datedReport{report, now})
	}
	return report
}

// Firmware lists, for an operator, the keys that would be lost if a provider updated its firmware. It also lists the policies that
// would then need new signatures. The list covers this node's releases of the last 30 days, but only since the node started.
func (s *Service) Firmware(ctx context.Context, req api.FirmwareRequest) (api.FirmwareList, error) {
	list, err := s.firmwareList(ctx, req)
	return list, s.finishRequest("firmware", err)
}

func (s *Service) firmwareList(ctx context.Context, req api.FirmwareRequest) (api.FirmwareList, error) {
	if err := req.Check(); err != nil {
		return api.FirmwareList{}, err
	}
	if err := s.store.Read(ctx); err != nil { // the operators may have changed
		return api.FirmwareList{}, err
	}
	view, _, err := s.liveView()
	if err != nil {
		return api.FirmwareList{}, err
	}
	now := s.judge.Now()
	if err := req.Verify(&view.Operators, view.ClusterID, view.Epoch, now); err != nil {
		return api.FirmwareList{}, refuseStatement(stageSignatures, err)
	}

	var uses []api.FirmwareUse
	add := func(id api.ID, use firmwareUse, keyName, policyName string) {
		if slices.Compare(id[:], req.After[:]) > 0 { // skip the entries of earlier pages
			uses = append(uses, api.FirmwareUse{
				ID:      id,
				Key:     keyName,
				Purpose: use.purpose,
				Policy:  policyName,
				Build:   buildOf(string(use.tee), use.code),
				Last:    use.lastRelease.UTC(),
			})
		}
	}
	for id, use := range s.firmware.keys.copyUses(now) {
		add(id, use, use.name, "")
	}
	for id, use := range s.firmware.policiesByValue(s.machine, now) {
		add(id, use, "", use.name)
	}
	slices.SortFunc(uses, func(a, b api.FirmwareUse) int { return slices.Compare(a.ID[:], b.ID[:]) })
	return api.FirmwareList{Uses: uses[:min(len(uses), api.MaxFirmwarePage)], More: len(uses) > api.MaxFirmwarePage}, nil
}

var (
	firmwareKeysDesc = prometheus.NewDesc("claviger_kds_firmware_lost_keys",
		"Keys that this node has released to VMs in the last 30 days, and that one firmware update would make unavailable.", nil, nil)
	firmwarePoliciesDesc = prometheus.NewDesc("claviger_kds_firmware_waiting_policies",
		"Policies, including the node policy, that pin a firmware measurement, so that VMs need approval after a firmware update.", []string{"of"}, nil)
	firmwareIncompleteDesc = prometheus.NewDesc("claviger_kds_firmware_incomplete",
		"1 if this node reached its tracking limit and did not count some of these keys or policies.", nil, nil)
)

// firmwareMetrics exports the report of the newest service. A node makes a second service when it rejoins in the same process.
type firmwareMetrics struct{ service atomic.Pointer[Service] }

// Describe implements prometheus.Collector.
func (*firmwareMetrics) Describe(out chan<- *prometheus.Desc) {
	out <- firmwareKeysDesc
	out <- firmwarePoliciesDesc
	out <- firmwareIncompleteDesc
}

// Collect implements prometheus.Collector.
func (m *firmwareMetrics) Collect(out chan<- prometheus.Metric) {
	s := m.service.Load()
	if s == nil {
		return
	}
	r := s.firmwareReport(s.machine.View())
	out <- prometheus.MustNewConstMetric(firmwareKeysDesc, prometheus.GaugeValue, float64(r.Keys))
	out <- prometheus.MustNewConstMetric(firmwarePoliciesDesc, prometheus.GaugeValue, float64(r.Policies), "teams")
	out <- prometheus.MustNewConstMetric(firmwarePoliciesDesc, prometheus.GaugeValue, boolToGauge(r.NodePolicy), "nodes")
	out <- prometheus.MustNewConstMetric(firmwareIncompleteDesc, prometheus.GaugeValue, boolToGauge(r.Incomplete))
}

func boolToGauge(b bool) float64 {
	if b {
		return 1
	}
	return 0
}
