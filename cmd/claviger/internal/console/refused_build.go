package console

import (
	"context"
	"fmt"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/internal/buildmatch"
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
				explainRefusal(e, buildmatch.History{Policy: &p, Events: history}, v.SameCluster)
			}
		}
		return nil
	})
}

// explainRefusal adds to an event what the policy says of its refused build, and the command that would allow a new one.
func explainRefusal(e *event, history buildmatch.History, sameCluster string) {
	build, entry, err := parseBuild(e.Build)
	if err != nil || e.Code != string(api.CodePolicyDenied) {
		return
	}
	standing := history.StandingOf(buildmatch.OfSummary(entry), nil)
	e.buildName = standing.Name
	e.buildID = standing.ID
	if standing.Status != buildmatch.Listed { // the event lacks the machine, and the build may have been allowed since
		e.Standing = standing.Says
	}
	if e.Unlisted && standing.Status == buildmatch.NeverListed && entry.CheckNew() == nil {
		e.Command = fmt.Sprintf("claviger policy allow %s %s --key YOUR_KEY%s", remedy.Word(e.Policy), remedy.Word(build.String()), sameCluster)
	}
}

func parseBuild(text string) (constraints.Constraint, govern.Alternative, error) {
	build, err := constraints.ParseConstraint(text)
	if err != nil {
		return build, govern.Alternative{}, err
	}
	entry, err := govern.AlternativeOf(build)
	return build, entry, err
}

// copyCommands gives the refusals of audit trails the commands of the same refusals in the nodes' lists, which the page then omits.
func copyCommands(trail []trailEvent, recent []event) {
	for _, e := range recent {
		_, entry, err := parseBuild(e.Build)
		if err != nil || e.Command == "" {
			continue
		}
		for i, refusal := range trail {
			isSameBuild := buildmatch.Compare(entry, buildmatch.OfRecord(refusal.measurements)).Verdict != buildmatch.Contradicts
			if isSameBuild && e.Constraint == "POLICY:"+refusal.PolicyID.String() {
				trail[i].Command = e.Command
			}
		}
	}
}
