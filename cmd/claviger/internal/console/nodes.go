package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterspec"
	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/verification"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
)

// memberFindings reports the problems of a cluster that still has a quorum.
func memberFindings(c *clusterstatus.View, now time.Time) (all []finding) {
	outlook := fmt.Sprintf("The cluster has a quorum, and survives the loss of %d more.", c.Survives)
	if c.Survives == 0 {
		outlook = "The cluster has a quorum, but the next loss stops it, and puts its keys at risk."
	}
	all = loneVoterFindings(c.LoneVoter)
	for i, m := range c.Members {
		all = append(all, nodeFindings(m.Slot, &c.Health[i], outlook)...)
	}
	all = append(all, collateralFindings(c, now)...)
	for _, e := range c.NextEvaluations {
		if e.Refused > 0 {
			all = append(all, evaluationFinding(&e))
		}
	}
	return slices.Concat(all, movesFindings(&c.Cluster), firmwareFindings(&c.FirmwareRisk), sharedQuotaFindings(c), clientQuotaFindings(c))
}

func loneVoterFindings(slot string) []finding {
	if slot == "" {
		return nil
	}
	return []finding{{
		Grade:   gradeHarms,
		What:    "Only node " + slot + " votes, so new writes are on one disk.",
		Why:     "If it stops, the cluster needs a restore. If its disk fails too, these writes are lost.",
		Do:      "Do not stop it. Start the other nodes, and check that they join:",
		Command: statusCommand,
	}}
}

// nodeFindings reports the most serious problem of one node, if any. The outlook says what a further failure would mean.
func nodeFindings(slot string, h *clusterstatus.MemberHealth, outlook string) []finding {
	f := finding{Grade: gradeHarms, Why: outlook, Command: "claviger cluster may-stop " + slot}
	switch {
	case !h.Answers:
		f.What = "Node " + slot + " does not answer."
		f.Do = "Check its machine, and restart the node if it has exited. If it is still running, check before you stop it:"
	case h.Node.Disk == api.DiskFull:
		f.What = "The disk of node " + slot + " is full."
		f.Why = "It refuses new writes. " + outlook
		f.Do = "Free some space, and the node resumes without a restart. Check before you stop it:"
	case h.Node.Disk == api.DiskHangs:
		f.What = "The disk of node " + slot + " hangs."
		f.Why = "A write to its archive is not completing. " + outlook
		f.Do = "Repair its disk, or its archive server if it has one. The node then resumes automatically. Check before you stop it:"
	case h.Node.Disk == api.DiskFailed:
		f.What = "The disk of node " + slot + " is full or broken."
		f.Why = "It cannot write its archive, and serves nothing. " + outlook
		f.Do = "Repair its disk, or its archive server if it has one. Then restart the node, but check first:"
	case h.Alone:
		f.What = "Node " + slot + " follows no leader."
		f.Do = "Its disk is full or broken, or the other nodes cannot reach it. Check its log:"
		f.Command = logsCommand
		f.concerns = func(m clusterspec.Machine) bool { return m.Name == slot }
	case h.Stuck:
		f.What = "Node " + slot + " is not replicating the log."
		f.Do = "Its disk or its archive server hangs, or is very slow. Repair that. Check before you stop the node:"
	default:
		return nil
	}
	return []finding{f}
}

// movesFindings reports a join key that will soon be used up. Each move, which restarts a node on another machine without
// the operators' signatures, counts against the key's allowance.
func movesFindings(c *api.Cluster) []finding {
	m := c.Moves
	if m.Key.IsZero() || m.Left >= clusterstatus.FewMoves || clusterstatus.MovesAreUnlimited(c) {
		return nil
	}
	return []finding{{
		Grade:   gradeHarms,
		What:    "The join key allows " + countOf(int(m.Left), "more move", "more moves") + ".",
		Why:     "Without moves, a node that restarts on another machine waits for the operators.",
		Do:      "Review the latest moves, then allow more with --by and --allow:",
		Command: "claviger cluster moves",
	}}
}

// adminFindings reports nodes whose metrics cannot be read. It reports nothing if the nodes that are down account for the
// failures, because those have findings of their own.
func adminFindings(c *clusterstatus.View, nodes []reading) []finding {
	var silent []string
	for _, n := range nodes {
		if n.err != nil {
			silent = append(silent, fmt.Sprintf("%s: %q", withoutScheme(n.source), sanitizeReason(errorText(n.err))))
		}
	}
	nodesDown := len(c.Members) - len(c.Answering)
	if len(silent) <= nodesDown {
		return nil
	}
	return []finding{{
		Grade: gradeHarms,
		What:  "This page cannot read the metrics of all nodes.",
		Why:   strings.Join(silent, "; "),
		For:   []string{"the charts, and the newest key releases and refusals"},
		Do:    "Check the network connection and the management key. For a node without a management API, pass its listen.admin address with --node.",
	}}
}

// collateralFindings reports old or expiring collateral. It returns at most one finding for all nodes, because they
// usually fetch from the same source.
func collateralFindings(c *clusterstatus.View, now time.Time) []finding {
	var newest, firstExpiry time.Time
	var slots []string
	for _, h := range c.Health {
		if h.Issued != nil {
			newest = latest(newest, *h.Issued)
		}
		if h.Collateral != nil && h.Collateral.Sub(now) < collateralWarningTime { // h.Collateral is the time of expiry
			slots = append(slots, h.Slot)
			if firstExpiry.IsZero() || h.Collateral.Before(firstExpiry) {
				firstExpiry = *h.Collateral
			}
		}
	}

	f := finding{Grade: gradeHarms, Do: "The nodes' logs show why fetching collateral fails. To try it manually:", Command: "claviger collateral fetch"}
	if !newest.IsZero() && now.Sub(newest) > evidence.RootsAge {
		f.What = fmt.Sprintf("The newest collateral is %d days old.", int(now.Sub(newest)/(24*time.Hour)))
		f.Why = "Do not restart any node with its present settings, because it would not be admitted. If the collateral service " +
			"has a new address or certificate, correct the cluster folder and run 'claviger cluster apply'."
	}
	if len(slots) > 0 {
		who := "Node " + slots[0] + " waits"
		if len(slots) > 1 {
			who = "Nodes " + strings.Join(slots, ", ") + " wait"
		}
		expiry := "It expires in " + countOf(verification.DaysLeft(firstExpiry, now), "day", "days") + "."
		if !firstExpiry.After(now) {
			f.Grade = gradeStops
			expiry = "It has expired."
		}
		// The expiry becomes the headline, and any text about the collateral's age moves into the explanation.
		f.Why = strings.TrimSpace("A node without valid collateral cannot release keys. " + f.What + " " + f.Why)
		f.What = who + " for collateral. " + expiry
	}
	if f.What == "" {
		return nil
	}
	return []finding{f}
}

// disksBreakQuorum reports whether disk faults are why the cluster does not work: a quorum of voters responds, but those
// that can write are not a quorum.
func disksBreakQuorum(c *clusterstatus.View) bool {
	var voters, responding, writable int
	for i, m := range c.Members {
		h := &c.Health[i]
		if !m.Voter {
			continue
		}
		voters++
		if h.Answers {
			responding++
		}
		if h.Answers && h.Node.Disk == "" {
			writable++
		}
	}
	quorumResponds := 2*responding > voters
	quorumCanWrite := 2*writable > voters
	return quorumResponds && !quorumCanWrite
}

// diskFaults says which nodes cannot write.
func diskFaults(c *clusterstatus.View) string {
	var all []string
	for _, h := range c.Health {
		switch {
		case !h.Answers:
			all = append(all, "Node "+h.Slot+" does not answer.")
		case h.Node.Disk == api.DiskHangs:
			all = append(all, "The disk of node "+h.Slot+" hangs.")
		case h.Node.Disk != "":
			all = append(all, "The disk of node "+h.Slot+" is full or broken.")
		}
	}
	return strings.Join(all, " ")
}

// certificateUses contains the texts for each kind of certificate that a node has.
var certificateUses = []struct{ use, name, consequence, do, command string }{
	{
		use:         api.CertificatePublic,
		name:        "The certificate for browsers",
		consequence: "Without it, browsers and curl cannot use the public API. Apps still get keys.",
		do:          "Renew the files in public.certificate and public.key. The node reloads them automatically. For nodes that run the image, update the files in the cluster folder and run:",
		command:     "claviger cluster apply DIR",
	},
	{
		use:         api.CertificatePCCS,
		name:        "The certificate of the PCCS",
		consequence: "Without it, nodes get no newer collateral.",
		do:          "Renew it at the PCCS, and copy it to the file that collateral.ca_file names. Then run 'claviger cluster apply', or restart the nodes one at a time after checking:",
		command:     "claviger cluster may-stop SLOT",
	},
}

// certificateFindings reports missing or expiring certificates. Nodes with the same problem share one finding.
func certificateFindings(c *clusterstatus.View, now time.Time) (all []finding) {
	for _, u := range certificateUses {
		for _, h := range c.Health {
			for _, end := range h.Node.Certificates {
				expiryText := clusterstatus.CertificateEnds(end, now)
				if end.Use != u.use || expiryText == "" {
					continue
				}
				f := finding{
					Grade:   gradeHarms,
					What:    u.name + " " + expiryText + ".",
					Why:     u.consequence,
					Do:      u.do,
					Command: u.command,
				}
				if !end.Until.After(now) {
					f.Grade = gradeStops
				}
				i := slices.IndexFunc(all, func(other finding) bool { return other.What == f.What })
				if i < 0 {
					i = len(all)
					all = append(all, f)
				}
				all[i].For = append(all[i].For, "node "+h.Slot)
			}
		}
	}
	return all
}

// clientQuotaFindings reports individual machines, constraints and policies that have used up their quota. It reports the
// highest count of any node, and not the sum, because one app asks several nodes.
func clientQuotaFindings(c *clusterstatus.View) (all []finding) {
	for _, q := range []struct {
		flag, one, many string
		quota           uint64
		spent           func(*api.NodeReport) int
	}{
		{
			flag:  "machine",
			one:   "machine has used up its",
			many:  "machines have used up their",
			quota: c.ReleaseQuotas.Machine,
			spent: func(r *api.NodeReport) int { return r.MachinesAtQuota },
		},
		{
			flag:  "binding",
			one:   "constraint or policy has used up its",
			many:  "constraints or policies have used up their",
			quota: c.ReleaseQuotas.Binding,
			spent: func(r *api.NodeReport) int { return r.BindingsAtQuota },
		},
	} {
		most := 0
		var slots []string
		for _, h := range c.Health {
			if n := q.spent(&h.Node); n > 0 {
				most = max(most, n)
				slots = append(slots, h.Slot)
			}
		}
		if most == 0 {
			continue
		}
		what := fmt.Sprintf("%s quota of %d keys a day.", countOf(most, q.one, q.many), q.quota)
		if most >= api.MaxAtQuota {
			what = "At least " + what
		}
		all = append(all, finding{
			Grade:   gradeHarms,
			What:    what,
			Why:     "Keys were refused in the last 15 minutes, by node " + strings.Join(slots, ", ") + ". Other clients are not affected.",
			Do:      "Search the node's log for 'quota' to identify the client. If it is not yours, no action is needed. Otherwise find out why it requests so many keys, or raise the quota:",
			Command: "claviger cluster quotas --" + q.flag + " NUMBER --key YOUR_KEY",
		})
	}
	return all
}

// sharedQuotaFindings reports nodes that have used more than half of the quota that all constraints share.
func sharedQuotaFindings(c *clusterstatus.View) (all []finding) {
	quota := c.ReleaseQuotas.Constraints
	for _, u := range c.ReleaseUse {
		if u.Used <= quota/2 {
			continue
		}
		f := finding{
			Grade:   gradeHarms,
			What:    fmt.Sprintf("Node %s has released %d of %d keys of its daily quota for constraints.", u.Slot, u.Used, quota),
			Why:     "When it is used up, apps with a constraint wait for keys. Apps with a policy do not.",
			Do:      "The node's log shows which machines are requesting them. To raise the quota:",
			Command: "claviger cluster quotas --constraints NUMBER --key YOUR_KEY",
		}
		if u.Used >= quota-quota/8 { // the last eighth is reserved for machines that have received few keys
			f.Grade = gradeStops
			f.Why = "It refuses machines that have received many keys. Apps with a policy are not affected."
			f.For = []string{"apps with a constraint"}
		}
		all = append(all, f)
	}
	return all
}

// evaluationFinding reports machines that will be refused once a vendor's next TCB evaluation takes effect.
func evaluationFinding(e *api.NextEvaluation) finding {
	f := finding{
		Grade: gradeHarms,
		What:  fmt.Sprintf("From about %s, %d of %d machines will be refused keys.", e.From.Format("2 January 2006"), e.Refused, e.Machines),
		Why:   fmt.Sprintf("According to %s, their TCB is %s", clusterstatus.EvaluationSource(e), strings.Join(e.Status, ", ")),
		Do:    "Update their firmware before then.",
	}
	if len(e.Advisories) > 0 {
		f.Why += " (" + strings.Join(e.Advisories, ", ") + ")"
	}
	f.Why += "."
	for _, slot := range e.Slots {
		f.For = append(f.For, "node "+slot)
	}
	return f
}
