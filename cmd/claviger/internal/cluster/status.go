package cluster

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/collateral"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
)

func clusterStatusCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var voters int
	var keyFile string
	cmd := &cobra.Command{
		Use: "status", Short: "Show the cluster's id, epoch, policy, log and members",
		Long: `Attests a node of the pinned cluster and shows the cluster's state. The manifest, identity key, log head and node policy are verified.
The member list comes from that node, and replication lag from the leader. Only members that answer count towards fault tolerance.

The output also counts the keys that a provider's firmware update would destroy and the policies that it would block. --key lists them.

--wait waits up to --timeout until the cluster file exists and that many voters answer.`,
		Example: "  claviger cluster status --cluster production/cluster.json\n  claviger cluster status --sim tour/world.json --wait 3",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			var operator ed25519.PrivateKey
			if keyFile != "" {
				var err error
				if operator, err = ReadOperator(s, keyFile); err != nil {
					return err
				}
			}
			if voters != 0 {
				if err := await(cmd.Context(), &cluster, voters); err != nil {
					return err
				}
			}
			return cluster.Look(cmd.Context(), func(ctx context.Context, v *connect.View) error {
				seen := Status(ctx, v)
				if operator != nil {
					seen.ListFirmware(ctx, &cluster, operator)
				}
				return s.Print(seen, seen.write)
			})
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().IntVar(&voters, "wait", 0, "wait until this `number` of nodes vote and answer")
	cmd.Flags().StringVar(&keyFile, "key", "", "`file` with one operator's secret key, to see which keys depend on a firmware")
	return cmd
}

// View is a cluster as a member sees it, and what its members have shown.
type View struct {
	api.Cluster
	Answering []string       `json:"answering,omitempty"` // slots
	Majority  *bool          `json:"majority,omitempty"`  // where nobody leads; false: too few of the voters are left
	Survives  int            `json:"survives_loss_of"`    // so many of the voters that answer
	Health    []MemberHealth `json:"health"`              // in the order of the members

	FirmwareRisk FirmwareRisk `json:"firmware_risk"`

	// Ahead is how far the calendar of a simulated world is before the clock of this machine.
	Ahead time.Duration `json:"-"`
}

// Status asks the leader and then everybody: a member knows of the others only whether one leads.
func Status(ctx context.Context, v *connect.View) *View {
	seen := &View{Cluster: v.FromLeader(ctx), Ahead: time.Until(v.Target.Now()).Round(time.Second)}
	seen.Node = api.NodeReport{} // Health has that of each member
	seen.Health = healthOf(ctx, v, seen.Members)
	seen.findStuck(ctx, v)
	seen.NextEvaluations = mergeEvaluations(seen.Health)
	seen.Firmware, seen.FirmwareRisk = api.FirmwareReport{}, firmwareRiskOf(seen.Health)
	voters, voting := seen.count()
	switch {
	case 2*voting <= voters:
		if !stillLed(ctx, v) {
			seen.Majority = new(false)
		}
	case !slices.ContainsFunc(seen.Members, func(m api.Member) bool { return m.Leader && m.Lag != nil }):
		seen.Majority = new(true)
	}
	return seen
}

// count sets Answering and Survives, and returns how many members are voters, and how many of these count.
func (c *View) count() (voters, voting int) {
	writing := 0 // without a leader, a node with a bad disk is neither Alone nor Stuck
	for i, m := range c.Members {
		h := &c.Health[i]
		if h.Answers {
			c.Answering = append(c.Answering, m.Slot)
		}
		if !m.Voter {
			continue
		}
		voters++
		if h.Counts() {
			voting++
			if h.Node.Disk == "" {
				writing++
			}
		}
	}
	c.Survives = max(0, writing-voters/2-1)
	return voters, voting
}

// now is the time where the cluster is.
func (c *View) now() time.Time { return time.Now().Add(c.Ahead) }

// beliefTime is longer than a member believes in a leader, itself included, who has lost the majority.
const beliefTime = 3 * time.Second

// stillLed reports whether the cluster has a leader, and so a majority, although too few of its members answer here.
func stillLed(ctx context.Context, v *connect.View) bool {
	select {
	case <-time.After(beliefTime):
	case <-ctx.Done():
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, connect.LeaderPatience)
	defer cancel()
	now, err := v.Client.Cluster(ctx)
	return err == nil && slices.ContainsFunc(now.Members, func(m api.Member) bool { return m.Leader })
}

// mergeEvaluations keeps for each kind of platform what the member says that has seen the most machines which will be refused. Members know
// those that have asked them.
func mergeEvaluations(health []MemberHealth) []api.NextEvaluation {
	most := map[string]api.NextEvaluation{}
	for _, h := range health {
		for _, e := range h.next {
			kind := e.TEE + e.FMSPC + e.Product
			if old, known := most[kind]; !known || e.Refused > old.Refused || (e.Refused == old.Refused && e.Machines > old.Machines) {
				most[kind] = e
			}
		}
	}
	return slices.SortedFunc(maps.Values(most), func(a, b api.NextEvaluation) int {
		return cmp.Or(b.Refused-a.Refused, strings.Compare(a.TEE+a.FMSPC+a.Product, b.TEE+b.FMSPC+b.Product))
	})
}

// writeEvaluation says who gets no keys soon.
func writeEvaluation(table cli.Rows, e *api.NextEvaluation) {
	if e.Refused == 0 {
		return
	}
	advisories := ""
	if len(e.Advisories) > 0 {
		advisories = " (" + strings.Join(e.Advisories, ", ") + ")"
	}
	cause := fmt.Sprintf("Intel's evaluation %d", e.Evaluation)
	if e.TEE == "snp" {
		cause = "AMD's bulletins"
	}
	table.Add("SOON", "From about %s, %d of %d machines will be refused keys: according to %s their TCB is %s%s. Update their firmware before then", e.From.Format("2 January 2006"),
		e.Refused, e.Machines, cause, strings.Join(e.Status, ", "), advisories)
	if len(e.Slots) > 0 {
		table.Add("", "this includes the nodes %s, which could then not restart", strings.Join(e.Slots, ", "))
	}
}

// MemberHealth is what a member has proved.
type MemberHealth struct {
	Slot       string     `json:"slot"`
	Answers    bool       `json:"answers"`
	Alone      bool       `json:"alone,omitempty"` // it answers, and follows no leader although there is one
	Stuck      bool       `json:"stuck,omitempty"` // it follows the leader, and takes none of the entries that it lacks
	Collateral *time.Time `json:"collateral_until,omitempty"`
	Issued     *time.Time `json:"collateral_issued,omitempty"` // its oldest part; absent for AMD's, which is for weeks

	ClockAhead int64 `json:"clock_ahead_seconds,omitempty"` // of this machine's clock; negative if it is behind, absent below clockShown

	Node api.NodeReport `json:"node,omitzero"` // what it says of itself; nothing before release 0.6.0

	next     []api.NextEvaluation
	firmware api.FirmwareReport
}

// Counts reports whether the cluster has the node's vote. One whose disk has failed answers here, and nobody else.
func (h *MemberHealth) Counts() bool { return h.Answers && !h.Alone && !h.Stuck }

// electionTime is longer than most elections. A member follows nobody meanwhile.
const electionTime = time.Second

// healthOf asks members at the same time, in as long as one of them may take.
func healthOf(ctx context.Context, v *connect.View, members []api.Member) []MemberHealth {
	ctx, cancel := context.WithTimeout(ctx, awaitAttempt)
	defer cancel()
	all := make([]MemberHealth, len(members))
	var asked sync.WaitGroup
	led := slices.ContainsFunc(members, leads)
	for i, m := range members {
		asked.Go(func() { all[i] = memberHealthOf(ctx, v, m, led) })
	}
	asked.Wait()
	return all
}

func leads(m api.Member) bool { return m.Leader }

// memberHealthOf asks a member, which must prove to be that one: an address may lead to several.
func memberHealthOf(ctx context.Context, v *connect.View, m api.Member, led bool) MemberHealth {
	h := MemberHealth{Slot: m.Slot}
	c, err := v.Ask(v.Client.NodePolicy(), m.APIAddr)
	if err != nil {
		return h
	}
	defer c.Close()
	ctx, cancel := connect.WhileOpen(ctx, m.APIAddr)
	defer cancel()
	ask := func() {
		if reply, err := c.Cluster(ctx); err == nil && c.Server() == m.ServerID {
			h.Answers, h.next = true, reply.NextEvaluations
			if until := c.CollateralUntil(); !until.IsZero() { // a node on AWS needs no collateral
				h.Collateral = &until
			}
			if ahead := c.NodeClockAhead(); ahead.Abs() >= clockShown*time.Second {
				h.ClockAhead = int64(ahead / time.Second)
			}
			h.Node, h.firmware = reply.Node, reply.Firmware
			if at := c.CollateralIssued(); !at.IsZero() {
				h.Issued = &at
			}
			h.Alone = led && !slices.ContainsFunc(reply.Members, leads)
		}
	}
	if ask(); !h.Alone {
		return h
	}
	select {
	case <-time.After(electionTime):
		ask()
	case <-ctx.Done():
	}
	return h
}

// collateralSoon is when people must look why nodes get no newer collateral: Intel issues it for 30 days, and nodes ask all the time.
const collateralSoon = 7 * 24 * time.Hour

func (h *MemberHealth) write(table cli.Rows, now time.Time) {
	switch {
	case !h.Answers:
		table.Add("", "          DOES NOT ANSWER")
	case h.Node.Disk == api.DiskFull:
		table.Add("", "          REFUSES WRITES: its disk is full. It resumes when there is space, without a restart")
	case h.Node.Disk == api.DiskHangs:
		table.Add("", "          NOT REPLICATING: a write to its disk or archive server hangs")
	case h.Node.Disk == api.DiskFailed:
		table.Add("", "          FOLLOWS NO LEADER: its disk is full or broken, or its archive server is unreachable")
	case h.Alone:
		table.Add("", "          FOLLOWS NO LEADER: its disk is full or broken, or the other nodes cannot reach it. See 'claviger cluster logs', or /readyz on its admin address")
	case h.Stuck:
		table.Add("", "          NOT REPLICATING: its disk or its archive server hangs, or is very slow")
	case h.Collateral != nil && h.Collateral.Sub(now) < collateralSoon:
		table.Add("", "          COLLATERAL EXPIRES: %d days left until it stops releasing keys; check its connection to the collateral service", collateral.DaysLeft(*h.Collateral, now))
	}
	h.writeClock(table)
	for _, c := range h.Node.Certificates {
		if ends := CertificateEnds(c, time.Now()); ends != "" {
			table.Add("", "          RENEW ITS CERTIFICATE (%s): it %s", c.Use, ends)
		}
	}
	if r := h.Node; r.MachinesAtQuota+r.BindingsAtQuota > 0 {
		table.Add("", "          REFUSES KEYS or new rollback registers, because quotas are exhausted for %d machines and %d constraints or policies. Its log names them", r.MachinesAtQuota, r.BindingsAtQuota)
	}
}

// certificateSoon is when the alarm for certificates begins.
const certificateSoon = 14 * 24 * time.Hour

// CertificateEnds says what is wrong with a certificate, such as "has ended". It is empty while there is time. Certificates go by the real
// calendar, also in a simulated world.
func CertificateEnds(c api.CertificateEnd, now time.Time) string {
	switch {
	case c.Until.IsZero():
		return "is missing"
	case !c.Until.After(now):
		return "has expired"
	case c.Until.Sub(now) < certificateSoon:
		return "expires on " + c.Until.UTC().Format("2 January 2006 at 15:04 UTC")
	}
	return ""
}

// collateralOld is how many days old the newest collateral is that a member has shown, where it is too old to admit a node by; else 0.
func (c *View) collateralOld(now time.Time) int {
	var newest time.Time
	for _, h := range c.Health {
		if h.Issued != nil && h.Issued.After(newest) {
			newest = *h.Issued
		}
	}
	if newest.IsZero() || now.Sub(newest) <= evidence.RootsAge {
		return 0
	}
	return int(now.Sub(newest) / (24 * time.Hour))
}

func (c *View) write(w io.Writer) {
	table := cli.Rows{W: w}
	table.Add("cluster", "%s", c.ClusterID)
	ended := ""
	if c.Ended {
		ended = "; ENDED by the operators: the cluster accepts no writes"
	}
	table.Add("epoch", "%d, root generation %d, feature level %d%s", c.Epoch, c.Generation, c.Level, ended)
	if n := len(c.GenerationIDs); n > 0 {
		table.Add("", "the root has id %s", c.GenerationIDs[n-1])
	}
	table.Add("operators", "%s so far", cli.Count(c.AdminSequence, "statement"))
	table.Add("node policy", "version %d", c.NodePolicy)
	for _, text := range c.NodePolicyNow {
		table.Add("", "%q", text)
		table.List("", warningsOf(text))
	}
	writeNextPolicy(table, c.NodePolicyNow, c.NextNodePolicy)
	writeAWS(table, c.AWS)
	if !c.Moves.Key.IsZero() || c.Moves.Count > 0 {
		writeJoinKey(table, c.Moves)
	}
	table.Add("log", "%s, head %s", cli.Count(c.LogSize, "key release"), c.LogRoot)
	for _, u := range c.ReleaseUse {
		if quota := c.ReleaseQuotas.Constraints; u.Used > quota/2 {
			table.Add("quota", "NODE %s HAS RELEASED %d OF %d KEYS of its daily quota for constraints. At the limit, apps that use a constraint are blocked, but apps that use a policy are not. The node's log shows who is requesting them", u.Slot, u.Used, quota)
		}
	}
	voters, lack := 0, "ANSWER"
	var silent []string
	for i, m := range c.Members {
		if m.Voter {
			voters++
			if !c.Health[i].Counts() {
				silent = append(silent, m.Slot)
			}
			if c.Health[i].Alone || c.Health[i].Stuck {
				lack = "VOTE"
			}
		}
	}
	switch {
	case c.Majority == nil && len(silent) == 0:
		table.Add("voters", "%d of %d slots, which survive the loss of %d", voters, len(c.Members), c.Survives)
	case c.Majority == nil && 2*len(silent) >= voters:
		table.Add("voters", "%d of %d slots. NO %s FROM %s, but there is a leader: the cluster works, but their API addresses cannot be reached from here", voters, len(c.Members), lack, strings.Join(silent, ", "))
	case c.Majority == nil && c.Survives > 0:
		table.Add("voters", "%d of %d slots. NO %s FROM %s: the others survive the loss of %d", voters, len(c.Members), lack, strings.Join(silent, ", "), c.Survives)
	case c.Majority == nil:
		table.Add("voters", "%d of %d slots. NO %s FROM %s: the next loss stops the cluster, and puts its keys at risk", voters, len(c.Members), lack, strings.Join(silent, ", "))
	case *c.Majority:
		table.Add("voters", "%d of %d slots; there is currently no leader, so no keys are released. Try again", voters, len(c.Members))
		table.Add("", "If this persists, most nodes have full or broken disks, or cannot reach each other. Check their logs or /readyz. Do not stop any node")
	default:
		table.Add("voters", "%d of %d slots. QUORUM LOST: only %s answers, so nothing is written and no key is released.", voters, len(c.Members), strings.Join(c.Answering, ", "))
		table.Add("", "A restarted node cannot join without a quorum. Unless this is only a network partition, see %s", connect.RecoveryPage)
	}
	if days := c.collateralOld(c.now()); days > 0 {
		table.Add("collateral", "IS %d DAYS OLD, so a node that starts now is not admitted: do not restart any node, and check their connection to the collateral service", days)
	}
	for i := range c.NextEvaluations {
		writeEvaluation(table, &c.NextEvaluations[i])
	}
	c.FirmwareRisk.write(table)
	for i, m := range c.Members {
		writeMember(table, m)
		c.Health[i].write(table, c.now())
	}
	for _, t := range c.Tickets {
		table.Add("ticket "+t.Slot, "server %s on platform %.16s…, not used yet", fmt.Sprintf("%.16s…", t.ServerID), t.PlatformID)
	}
	c.writeWaiting(table)
}

func writeMember(table cli.Rows, m api.Member) {
	role := "nonvoter"
	switch {
	case m.Leader:
		role = "leader"
	case m.Voter:
		role = "voter"
	}
	lag := "unknown"
	if m.Lag != nil {
		lag = fmt.Sprint(*m.Lag)
	}
	admitted := fmt.Sprintf("admitted at index %d", m.Admitted)
	if m.Admitted == 0 {
		admitted = "from the previous epoch"
	}
	table.Add("member "+m.Slot, "%-8s  incarnation %d, lag %s, %s, API %s, server %s", role, m.Incarnation, lag, admitted, m.APIAddr, fmt.Sprintf("%.16s…", m.ServerID))
	table.Add("", "          %s", BuildText(m.Build()))
	table.Add("", "          TCB %s at its admission, feature level %d", m.TCBStatus, m.Level)
}
