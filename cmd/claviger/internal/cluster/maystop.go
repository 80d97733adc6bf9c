package cluster

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/kds/api"
)

func clusterMayStopCommand(s *cli.Streams) *cobra.Command {
	var cluster connect.Flags
	var wait bool
	most := 1
	cmd := &cobra.Command{
		Use: "may-stop SLOT", Short: "Check whether a node can be stopped safely",
		Long: `A node can be stopped safely if the cluster has a leader, and all other nodes are reachable, up-to-date voters that form
a quorum. The command attests and queries each node. The leader can be stopped too, because it transfers leadership on
SIGTERM.

The exit code is 0 if the node can be stopped, 1 if it cannot or the cluster is unreachable, and 2 for a usage error.

--wait waits up to --timeout for a yes. The command takes no lock, so stop nodes one at a time from a single program.
The answer is also no if collateral is too old to readmit the node, or if the leader's clock or most clocks are two
minutes off this machine's. The command cannot predict whether the node will satisfy the node policy after its restart.`,
		Example: `  claviger cluster may-stop a --cluster cluster.json && systemctl restart clavigerd
  claviger cluster may-stop a --cluster cluster.json --wait --timeout 10m
  claviger cluster may-stop a --cluster cluster.json --max-unavailable 2    # of five nodes, when one is broken`,
		Args: cobra.ExactArgs(1),
		RunE: func(cmd *cobra.Command, args []string) error {
			if most < 1 || most > api.MaxMembers {
				return cli.Usagef("--max-unavailable %d: specify 1 to %d nodes, including the one to stop", most, api.MaxMembers)
			}
			if wait {
				return awaitStop(cmd.Context(), &cluster, args[0], most)
			}
			return answerStop(cmd.Context(), &cluster, args[0], most)
		},
	}
	cluster.Register(s, cmd.Flags())
	cmd.Flags().BoolVar(&wait, "wait", false, "wait until the node may be stopped")
	cmd.Flags().IntVar(&most, "max-unavailable", most, "`number` of nodes that may be unavailable at once, including the one to stop")
	return cmd
}

// Stop is whether the node of a slot may be stopped.
type Stop struct {
	Slot     string     `json:"slot"`
	May      bool       `json:"may_stop"`
	Reason   stopReason `json:"reason"`
	Text     string     `json:"text,omitempty"` // the reason for people, and what to wait for
	Leads    bool       `json:"leads"`
	Away     []string   `json:"away"`             // other slots whose node does not count now
	Survives int        `json:"survives_loss_of"` // so many more nodes after the stop
}

// stopReason is the reason for programs.
type stopReason string

const (
	stopFine     stopReason = "ready"
	stopEnded    stopReason = "ended"     // the epoch: the roots are in the processes only
	stopNoLeader stopReason = "no_leader" // nothing can be decided now
	stopChange   stopReason = "membership_changes"
	stopSilent   stopReason = "no_answer"
	stopBehind   stopReason = "behind"
	stopMajority stopReason = "majority" // would be lost

	stopCollateral stopReason = "collateral_old" // so it would not be admitted when it starts again
	stopClocks     stopReason = "clocks_wrong"   // the same
)

// farBehind is a lag that a node does not have under load, in entries. It catches up with so many in less than an election takes.
const farBehind = 1000

// answerStop prints the answer, and ends with the exit code that belongs to it.
func answerStop(ctx context.Context, f *connect.Flags, slot string, most int) error {
	return f.Believe(ctx, func(ctx context.Context, v *connect.View) error {
		now, err := MayStop(Status(ctx, v), slot, most)
		if err != nil {
			return err
		}
		if err := f.Streams.Print(now, now.write); err != nil || now.May {
			return err
		}
		return cli.Ended(cli.ExitFailed)
	})
}

// awaitStop returns when the node may be stopped, or when the time is up.
func awaitStop(ctx context.Context, f *connect.Flags, slot string, most int) error {
	ctx, cancel, err := f.Limited(ctx)
	if err != nil {
		return err
	}
	defer cancel()
	look := *f
	look.Streams = &cli.Streams{Env: f.Streams.Env, Err: f.Streams.Err, JSON: true} // what is waited for is said here
	for said := ""; ; {
		var now Stop
		err := look.Believe(ctx, func(ctx context.Context, v *connect.View) (err error) {
			now, err = MayStop(Status(ctx, v), slot, most)
			return err
		})
		text := now.Text
		if _, usage := errors.AsType[*cli.UsageError](err); usage {
			return err
		} else if err != nil {
			text = err.Error()
		} else if now.May {
			return f.Streams.Print(now, now.write)
		}
		if said != "" && ctx.Err() != nil {
			text = said // a look that was cut short takes every node for silent
		}
		if text != said && !f.Streams.JSON {
			fmt.Fprintf(f.Streams.Err, "waiting, up to %s: %s\n", f.Timeout, cli.Plain(text))
		}
		said = text
		if pause.For(ctx, stopInterval) != nil {
			return fmt.Errorf("after %s, do not stop %s: %s", f.Timeout, slot, text)
		}
	}
}

// stopInterval is between two looks of who waits.
const stopInterval = time.Second

// MayStop decides by what the members have shown. At most so many nodes may be away at the same time, the one of slot included.
func MayStop(c *View, slot string, most int) (Stop, error) {
	m, err := memberIn(c.Cluster, slot)
	if err != nil {
		return Stop{}, err
	}
	answer := Stop{Slot: slot, Leads: m.Leader, Away: []string{}}
	no := func(reason stopReason, format string, args ...any) (Stop, error) {
		answer.Reason, answer.Text = reason, fmt.Sprintf(format, args...)
		return answer, nil
	}
	left, joining, silent, alone, behind := 0, []string{}, []string{}, []string{}, []string{} // left: voters that count without the node
	for i, o := range c.Members {
		switch {
		case o.Slot == slot:
			continue
		case !o.Voter:
			joining = append(joining, o.Slot)
		case !c.Health[i].Answers:
			silent = append(silent, o.Slot)
		case c.Health[i].Alone, c.Health[i].Stuck: // its lag does not grow while nobody writes
			alone = append(alone, o.Slot)
		case o.Lag == nil || *o.Lag > farBehind:
			behind = append(behind, o.Slot)
		default:
			left++
		}
	}
	answer.Away = append(answer.Away, slices.Concat(joining, silent, alone, behind)...)
	slices.Sort(answer.Away)
	leaving := slices.DeleteFunc(slices.Clone(c.Voters), func(id api.ID) bool {
		return slices.ContainsFunc(c.Members, func(m api.Member) bool { return m.ServerID == id })
	})
	if !m.Voter && len(leaving) > 0 {
		leaving = leaving[1:] // its own older start, which votes until this one does
	}
	// A node that joins can get its vote between this answer and its stop.
	voters := max(len(c.Voters), len(c.Members)-len(joining))
	answer.Survives = max(0, left-voters/2-1)
	led := slices.ContainsFunc(c.Members, func(m api.Member) bool { return m.Leader && m.Lag != nil })
	old := c.collateralOld(c.now())
	clocks := c.clocksAgainst(slot)
	counts := m.Voter && !slices.ContainsFunc(c.Health, func(h MemberHealth) bool { return h.Slot == slot && !h.Counts() })
	wait := waitFor(joining, silent, alone, behind)
	switch away := len(answer.Away) + len(leaving); {
	case c.Ended:
		return no(stopEnded, "the operators have ended this epoch, and a recovery needs the root secrets from a running node; see %s", connect.RecoveryPage)
	case !led:
		return no(stopNoLeader, "no leader answers; wait for an election. If this persists, the quorum is lost: do not stop any running node, and see %s", connect.RecoveryPage)
	case left <= voters/2:
		return no(stopMajority, "without it %d of %d voters are left, and the cluster needs %d%s", left, voters, voters/2+1, wait)
	case old > 0 && counts:
		return no(stopCollateral, "it would not be admitted when it starts again, because the newest collateral is %d days old. Check the nodes' connection to the collateral service", old)
	case len(clocks) > 0 && counts:
		return no(stopClocks, "it might not be admitted when it starts again, because the clocks of %s are two minutes or more off. %s", strings.Join(clocks, ", "), clockAdvice)
	case away < most:
		answer.May, answer.Reason = true, stopFine
		return answer, nil
	case len(silent)+len(alone) > 0:
		return no(stopSilent, "another node is unavailable%s", wait)
	case len(joining)+len(leaving) > 0:
		return no(stopChange, "a membership change is in progress; wait until every node votes and its previous boot has been removed%s", wait)
	}
	return no(stopBehind, "another node is behind%s", wait)
}

// waitFor names the nodes that must come back first.
func waitFor(joining, silent, alone, behind []string) (text string) {
	for _, p := range []struct {
		what  string
		slots []string
	}{{"an answer from", silent}, {"the vote of", joining}, {"the disk or the network of", alone}, {"the log to reach", behind}} {
		if len(p.slots) > 0 {
			text += "; wait for " + p.what + " " + strings.Join(p.slots, ", ")
		}
	}
	return text
}

func (a *Stop) write(w io.Writer) {
	switch {
	case !a.May:
		fmt.Fprintf(w, "no: do not stop %s: %s\n", a.Slot, a.Text)
	case a.Leads:
		fmt.Fprintf(w, "yes: %s may be stopped; it is the leader, and transfers leadership on SIGTERM. The others survive the loss of %d\n", a.Slot, a.Survives)
	default:
		fmt.Fprintf(w, "yes: %s may be stopped. The others survive the loss of %d\n", a.Slot, a.Survives)
	}
}
