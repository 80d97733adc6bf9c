package console

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/claviger/claviger/cmd/claviger/internal/clusterstatus"
	"github.com/claviger/claviger/cmd/claviger/internal/collateral"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
)

// memberWaits is about nodes of a cluster that works.
func memberWaits(c *clusterstatus.View, now time.Time) (all []wait) {
	next := fmt.Sprintf("The cluster works, and survives the loss of %d more.", c.Survives)
	if c.Survives == 0 {
		next = "The cluster works. The next loss stops it, and puts its keys at risk."
	}
	for i, m := range c.Members {
		h := c.Health[i]
		switch {
		case !h.Answers:
			all = append(all, wait{gradeHarms, "Node " + m.Slot + " does not answer.", next, nil,
				"Check its machine, and restart the node if it has exited. If it is still running, check before you stop it:", "claviger cluster may-stop " + m.Slot})
		case h.Node.Disk == api.DiskFull:
			all = append(all, wait{gradeHarms, "The disk of node " + m.Slot + " is full.", "It refuses new writes. " + next, nil,
				"Free some space, and the node resumes without a restart. Check before you stop it:", "claviger cluster may-stop " + m.Slot})
		case h.Node.Disk == api.DiskHangs:
			all = append(all, wait{gradeHarms, "The disk of node " + m.Slot + " hangs.", "A write to its archive is not completing. " + next, nil,
				"Repair its disk, or its archive server if it has one. The node then resumes automatically. Check before you stop it:", "claviger cluster may-stop " + m.Slot})
		case h.Node.Disk == api.DiskFailed:
			all = append(all, wait{gradeHarms, "The disk of node " + m.Slot + " is full or broken.", "It cannot write its archive, and serves nothing. " + next, nil,
				"Repair its disk, or its archive server if it has one. Then restart the node, but check first:", "claviger cluster may-stop " + m.Slot})
		case h.Alone:
			all = append(all, wait{gradeHarms, "Node " + m.Slot + " follows no leader.", next, nil,
				"Its disk is full or broken, or the other nodes cannot reach it. Check its log:", "claviger cluster logs DIR NAME"})
		case h.Stuck:
			all = append(all, wait{gradeHarms, "Node " + m.Slot + " is not replicating the log.", next, nil,
				"Its disk or its archive server hangs, or is very slow. Repair that. Check before you stop the node:", "claviger cluster may-stop " + m.Slot})
		}
	}
	all = append(all, collateralWaits(c, now)...)
	for _, e := range c.NextEvaluations {
		if e.Refused > 0 {
			all = append(all, evaluationWait(&e))
		}
	}
	return slices.Concat(all, movesWaits(c.Moves), firmwareWaits(&c.FirmwareRisk), quotaWaits(c), ownQuotaWaits(c))
}

// movesWaits is about a join key that will soon be used up.
func movesWaits(m api.Moves) []wait {
	if m.Key.IsZero() || m.Left >= clusterstatus.FewMoves {
		return nil
	}
	return []wait{{gradeHarms, "The join key allows " + count(int(m.Left), "more move", "more moves") + ".",
		"Without moves, a node that restarts on another machine waits for the operators.", nil, "Review the latest moves, then allow more with --by and --allow:", "claviger cluster moves"}}
}

// adminWaits is about admin addresses of nodes that give no metrics. Nodes that do not answer at all have their own waits.
func adminWaits(c *clusterstatus.View, nodes []reading) []wait {
	var silent []string
	for _, n := range nodes {
		if n.err != nil {
			silent = append(silent, fmt.Sprintf("%s: %q", withoutScheme(n.source), said(reason(n.err))))
		}
	}
	if len(silent) <= len(c.Members)-len(c.Answering) {
		return nil
	}
	return []wait{{gradeHarms, "This page cannot read the metrics of all nodes.", strings.Join(silent, "; "), []string{"the charts, and the newest key releases and refusals"},
		"Compare --node with listen.admin in the node's configuration, and check the network connection.", ""}}
}

// collateralWaits is one cause, because nodes have the same source as a rule.
func collateralWaits(c *clusterstatus.View, now time.Time) []wait {
	var newest, first time.Time
	var slots []string
	for _, h := range c.Health {
		if h.Issued != nil {
			newest = latest(newest, *h.Issued)
		}
		if h.Collateral != nil && h.Collateral.Sub(now) < soon {
			if slots = append(slots, h.Slot); first.IsZero() || h.Collateral.Before(first) {
				first = *h.Collateral
			}
		}
	}
	w := wait{Grade: gradeHarms, Do: "The nodes' logs show why fetching collateral fails. To try it manually:", Command: "claviger collateral fetch"}
	if !newest.IsZero() && now.Sub(newest) > evidence.RootsAge {
		w.What, w.Why = fmt.Sprintf("The newest collateral is %d days old.", int(now.Sub(newest)/(24*time.Hour))), "Do not restart any node: a restarted node is not admitted until the collateral is renewed."
	}
	if len(slots) > 0 {
		who, ends := "Node "+slots[0]+" waits", "It expires in "+count(collateral.DaysLeft(first, now), "day", "days")+"."
		if len(slots) > 1 {
			who = "Nodes " + strings.Join(slots, ", ") + " wait"
		}
		if !first.After(now) {
			w.Grade, ends = gradeStops, "It has expired."
		}
		w.What, w.Why = who+" for collateral. "+ends, strings.TrimSpace("A node without valid collateral cannot release keys. "+w.What+" "+w.Why)
	}
	if w.What == "" {
		return nil
	}
	return []wait{w}
}

// disksStop reports whether disks are why the cluster does not work: the voters that answer would be enough, and those with a disk are not.
func disksStop(c *clusterstatus.View) bool {
	voters, answer, write := 0, 0, 0
	for i, m := range c.Members {
		if h := &c.Health[i]; m.Voter {
			voters++
			if h.Answers {
				answer++
			}
			if h.Answers && h.Node.Disk == "" {
				write++
			}
		}
	}
	return 2*answer > voters && 2*write <= voters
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

// certificateUses has the certificates of a node.
var certificateUses = []struct{ use, name, lost, do, command string }{
	{api.CertificatePublic, "The certificate for browsers", "Without it, browsers and curl cannot use the public API. Apps still get keys.",
		"Renew the files in public.certificate and public.key. The node reloads them automatically. For nodes that run the image, update the files in the cluster folder and run:", "claviger cluster apply DIR"},
	{api.CertificatePCCS, "The certificate of the PCCS", "Without it, nodes get no newer collateral.",
		"Renew it at the PCCS, and copy it to the file that collateral.ca_file names. Then run 'claviger cluster apply', or restart the nodes one at a time after checking:", "claviger cluster may-stop SLOT"},
}

// certificateWaits names a certificate once, with all nodes that have it.
func certificateWaits(c *clusterstatus.View, now time.Time) (all []wait) {
	for _, u := range certificateUses {
		for _, h := range c.Health {
			for _, end := range h.Node.Certificates {
				ends := clusterstatus.CertificateEnds(end, now)
				if end.Use != u.use || ends == "" {
					continue
				}
				w := wait{gradeHarms, u.name + " " + ends + ".", u.lost, nil, u.do, u.command}
				if !end.Until.After(now) {
					w.Grade = gradeStops
				}
				i := slices.IndexFunc(all, func(other wait) bool { return other.What == w.What })
				if i < 0 {
					i, all = len(all), append(all, w)
				}
				all[i].For = append(all[i].For, "node "+h.Slot)
			}
		}
	}
	return all
}

// ownQuotaWaits is about the quotas of single machines, constraints and policies. An app asks several nodes, so their counts are not added up.
func ownQuotaWaits(c *clusterstatus.View) (all []wait) {
	for _, q := range []struct {
		flag, one, many string
		quota           uint64
		spent           func(*api.NodeReport) int
	}{
		{"machine", "machine has used up its", "machines have used up their", c.ReleaseQuotas.Machine, func(r *api.NodeReport) int { return r.MachinesAtQuota }},
		{"binding", "constraint or policy has used up its", "constraints or policies have used up their", c.ReleaseQuotas.Binding, func(r *api.NodeReport) int { return r.BindingsAtQuota }},
	} {
		most, slots := 0, []string{}
		for _, h := range c.Health {
			if n := q.spent(&h.Node); n > 0 {
				most, slots = max(most, n), append(slots, h.Slot)
			}
		}
		if most == 0 {
			continue
		}
		what := fmt.Sprintf("%s quota of %d keys a day.", count(most, q.one, q.many), q.quota)
		if most >= api.MaxAtQuota {
			what = "At least " + what
		}
		all = append(all, wait{gradeHarms, what, "Keys were refused in the last 15 minutes, by node " + strings.Join(slots, ", ") + ". Other clients are not affected.", nil,
			"Search the node's log for 'quota' to identify the client. If it is not yours, no action is needed. Otherwise find out why it requests so many keys, or raise the quota:",
			"claviger cluster quotas --" + q.flag + " NUMBER --key YOUR_KEY"})
	}
	return all
}

// quotaWaits is about the quota that all constraints share.
func quotaWaits(c *clusterstatus.View) (all []wait) {
	quota := c.ReleaseQuotas.Constraints
	for _, u := range c.ReleaseUse {
		if u.Used <= quota/2 {
			continue
		}
		w := wait{gradeHarms, fmt.Sprintf("Node %s has released %d of %d keys of its daily quota for constraints.", u.Slot, u.Used, quota),
			"When it is used up, apps with a constraint wait for keys. Apps with a policy do not.", nil,
			"The node's log shows which machines are requesting them. To raise the quota:", "claviger cluster quotas --constraints NUMBER --key YOUR_KEY"}
		if u.Used >= quota-quota/8 { // the rest is for machines that have had few keys
			w.Grade, w.Why, w.For = gradeStops, "It refuses machines that have received many keys. Apps with a policy are not affected.", []string{"apps with a constraint"}
		}
		all = append(all, w)
	}
	return all
}

func evaluationWait(e *api.NextEvaluation) wait {
	cause := fmt.Sprintf("Intel's evaluation %d", e.Evaluation)
	if e.TEE == "snp" {
		cause = "AMD's bulletins"
	}
	w := wait{gradeHarms, fmt.Sprintf("From about %s, %d of %d machines will be refused keys.", e.From.Format("2 January 2006"), e.Refused, e.Machines),
		fmt.Sprintf("According to %s their TCB is %s", cause, strings.Join(e.Status, ", ")), nil, "Update their firmware before then.", ""}
	if len(e.Advisories) > 0 {
		w.Why += " (" + strings.Join(e.Advisories, ", ") + ")"
	}
	w.Why += "."
	for _, slot := range e.Slots {
		w.For = append(w.For, "node "+slot)
	}
	return w
}
