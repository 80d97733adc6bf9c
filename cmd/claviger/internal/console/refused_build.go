package console

import (
	"context"
	"encoding/json"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/internal/remedy"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	constraints "github.com/claviger/claviger/policy"
)

const (
	maxBuildText     = 1024 // bytes of a build's measurements
	maxPolicyLookups = 10   // policies per page of events; any client can put a policy id of its choice into an event
)

// dropSimulatorFields removes what only a simulated node reports. On hardware, such a field is a forgery by the host, which
// could use it to get its own build in front of an approver.
func dropSimulatorFields(list []event) {
	for i := range list {
		e := &list[i]
		e.Key = ""
		e.Constraint = ""
		e.Reason = ""
		e.Build = ""
		e.Unlisted = false
	}
}

// explainPolicies adds the names of policies to the events of a simulated cluster, and the commands that would allow refused
// builds. If the cluster does not answer, the events keep their policy ids, and the overview reports the outage.
func (r *consoleReader) explainPolicies(ctx context.Context, lists ...[]event) {
	eventsByPolicy := map[string][]*event{}
	for _, list := range lists {
		for i := range list {
			id, governed := strings.CutPrefix(list[i].Constraint, "POLICY:")
			hasRoom := len(eventsByPolicy) < maxPolicyLookups || eventsByPolicy[id] != nil
			if governed && hasRoom && list[i].Code != string(api.CodeNotFound) {
				eventsByPolicy[id] = append(eventsByPolicy[id], &list[i])
			}
		}
	}
	if len(eventsByPolicy) == 0 {
		return
	}
	_ = r.Cluster.WithCompliantMember(ctx, func(ctx context.Context, v *connect.View) error {
		for id, events := range eventsByPolicy {
			p, history, err := admin.Inspect(ctx, v, id)
			if err != nil || p.ID.String() != id {
				continue
			}
			for _, e := range events {
				e.Policy = p.Name
				e.Command = allowCommand(e, history, v.SameCluster)
			}
		}
		return nil
	})
}

// allowCommand returns the command that proposes to allow a refused build, or "" if that would be a guess. It also returns ""
// for a build that the policy has ever listed: either that build was allowed after the refusal, or it was revoked on purpose.
func allowCommand(e *event, history []govern.Event, sameCluster string) string {
	if !e.Unlisted || e.Code != string(api.CodePolicyDenied) {
		return ""
	}
	build, err := constraints.ParseConstraint(e.Build)
	if err != nil {
		return ""
	}
	if _, err := govern.AlternativeOf(build); err != nil {
		return ""
	}
	if slices.ContainsFunc(history, func(past govern.Event) bool { return listsBuild(past.Document, build) }) {
		return ""
	}
	if current := govern.InForce(history); current == nil || slices.ContainsFunc(current.Allow, restrictsPlatform) {
		return ""
	}
	return fmt.Sprintf("claviger policy allow %s %s --key YOUR_KEY%s", remedy.Word(e.Policy), remedy.Word(build.String()), sameCluster)
}

// restrictsPlatform reports whether an entry demands more than a build. A new entry for a build alone would be weaker.
func restrictsPlatform(entry govern.Alternative) bool {
	pinsMachine := entry.TDX != nil && (entry.TDX.RTMR0 != "" || entry.TDX.ConfigID != "")
	pinsRole := entry.Nitro != nil && entry.Nitro.PCR3 != ""
	return entry.TCB != nil || pinsMachine || pinsRole
}

var measurementValue = regexp.MustCompile(`[0-9a-f]{64,}`)

// listsBuild reports whether one entry of the document has all of the build's measurements. The document may be nil.
func listsBuild(d *govern.Document, build constraints.Constraint) bool {
	if d == nil {
		return false
	}
	measurements := measurementValue.FindAllString(build.String(), -1)
	return slices.ContainsFunc(d.Allow, func(entry govern.Alternative) bool {
		fields, _ := json.Marshal(entry) // cannot fail: an entry has only strings, numbers and lists
		isMissing := func(value string) bool { return !strings.Contains(string(fields), value) }
		return !slices.ContainsFunc(measurements, isMissing)
	})
}
