package clusterstatus

import (
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/state"
)

// departuresView returns a view with leave-on-stop on. Each letter is a node: a healthy voter, one that has left, crashed
// or is stuck, one that is joining, one whose store has failed, or a voter whose disk is full (d).
func departuresView(nodes string) *View {
	c := healthyView(len(nodes))
	c.Level = state.LevelDepartures
	c.LeaveOnStop = true
	for i, kind := range nodes {
		m := &c.Members[i]
		m.Admitted = 1
		m.Voter = kind != 'l' && kind != 'j' && kind != 'f'
		c.Health[i].Answers = kind != 'l' && kind != 'c'
		c.Health[i].Stuck = kind == 's'
		if kind == 'f' {
			c.Health[i].Node.Disk = api.DiskFailed
		}
		if kind == 'd' {
			c.Health[i].Node.Disk = api.DiskFull
		}
		if !m.Voter {
			c.Voters = slices.DeleteFunc(c.Voters, func(id api.ID) bool { return id == m.ServerID })
		}
	}
	return c
}

func TestMayStopWithDepartures(t *testing.T) {
	t.Parallel()
	const oneDisk = "yes: %s may be stopped, but only cleanly. One voter is left, so NEW WRITES WILL BE ON ONE DISK"
	for _, c := range []struct {
		nodes, slot string
		maxDown     int
		off         bool
		want        string // part of the answer; %s is the slot
	}{
		{nodes: "vvv", slot: "b", maxDown: 1, want: "yes: b may be stopped. The others keep the quorum, but lose it if one more node fails"},
		{nodes: "vvvvv", slot: "b", maxDown: 1, want: "yes: b may be stopped. The others keep the quorum, even if they lose 1 more node"},
		{nodes: "vvvv", slot: "b", maxDown: 1, want: "even if they lose 1 more node after a clean stop"},
		{nodes: "vvvl", slot: "d", maxDown: 1, want: "even if they lose 1 more node"},
		{nodes: "vvvv", slot: "b", maxDown: 1, off: true, want: "but lose it if one more node fails"},
		{nodes: "vvvvl", slot: "b", maxDown: 2, want: "even if they lose 1 more node after a clean stop"},
		{nodes: "vvvvc", slot: "b", maxDown: 2, want: "but lose it if one more node fails"},
		{nodes: "vvf", slot: "b", maxDown: 1, want: "1 of 2 voters are left, and the cluster needs 2; wait for the disk or the network of c"},
		{nodes: "vvd", slot: "b", maxDown: 1, want: "1 of 3 voters are left, and the cluster needs 2; wait for the disk or the network of c"},
		{nodes: "vvd", slot: "c", maxDown: 1, want: "yes: c may be stopped. The others"},
		{nodes: "ddd", slot: "b", maxDown: 1, want: "yes: b may be stopped. The others"},
		{nodes: "vdf", slot: "c", maxDown: 1, want: "yes: c may be stopped. The others"},
		{nodes: "vvf", slot: "c", maxDown: 1, want: "yes: c may be stopped. The others"},
		{nodes: "vvv", slot: "b", maxDown: 2, want: "yes: b may be stopped. The others"},
		{nodes: "vvl", slot: "b", maxDown: 1, want: "1 of 2 voters are left, and the cluster needs 2; wait for an answer from c"},
		{nodes: "vvl", slot: "b", maxDown: 2, want: oneDisk},
		{nodes: "vvl", slot: "a", maxDown: 2, want: oneDisk},
		{nodes: "vvl", slot: "b", maxDown: 2, off: true, want: "no:"},
		{nodes: "vvl", slot: "c", maxDown: 1, want: "yes: c may be stopped. The others"},
		{nodes: "vvc", slot: "b", maxDown: 2, want: "no:"}, // c may be frozen, and would then keep its vote
		{nodes: "vvc", slot: "b", maxDown: 2, off: true, want: "no:"},
		{nodes: "vvs", slot: "b", maxDown: 2, want: "the disk or the network of c"},
		{nodes: "vv", slot: "b", maxDown: 1, want: "no:"},
		{nodes: "vv", slot: "b", maxDown: 2, want: oneDisk},
		{nodes: "v", slot: "a", maxDown: 9, want: "no:"},
		{nodes: "vll", slot: "a", maxDown: 9, want: "it is the last voter"},
		{nodes: "vjl", slot: "a", maxDown: 9, want: "it is the last voter"},
		{nodes: "vll", slot: "b", maxDown: 1, want: "yes: b may be stopped, but only cleanly"},
		{nodes: "vcc", slot: "b", maxDown: 9, want: "no:"}, // the leader has not noticed yet
		{nodes: "vvvvl", slot: "b", maxDown: 1, want: "another node is unavailable; wait for an answer from e"},
		{nodes: "vvlll", slot: "b", maxDown: 3, want: "another node is unavailable"},
		{nodes: "vvlll", slot: "b", maxDown: 4, want: oneDisk},
		{nodes: "vvvcc", slot: "b", maxDown: 3, want: "no:"},
		{nodes: "vvvcl", slot: "b", maxDown: 3, want: "but only cleanly, so that it gives up its vote"},
	} {
		view := departuresView(c.nodes)
		view.LeaveOnStop = !c.off
		stop, err := MayStop(view, c.slot, c.maxDown)
		if err != nil {
			t.Fatal(err)
		}
		var answer strings.Builder
		stop.write(&answer)
		if !strings.Contains(answer.String(), strings.ReplaceAll(c.want, "%s", c.slot)) {
			t.Errorf("%+v: the answer is %q", c, &answer)
		}
	}
}

// The successor of b waits for its vote, because c has crashed. Until then, the quorum depends on b's previous boot.
func TestMayStopCountsThePreviousBoot(t *testing.T) {
	t.Parallel()
	view := departuresView("vlc")
	view.Voters = append(view.Voters, api.ID{99})
	stop, err := MayStop(view, "b", 1)
	if err != nil {
		t.Fatal(err)
	}
	if stop.May || stop.Reason != stopQuorum {
		t.Errorf("MayStop = %+v, want a refusal because of the quorum", stop)
	}
}

// The node c has left, and the previous boot of e still votes. The three others are a quorum without either.
func TestStoppedNodesDoNotWaitForEachOther(t *testing.T) {
	t.Parallel()
	view := departuresView("vvlvl")
	view.Voters = append(view.Voters, api.ID{99})
	for _, slot := range []string{"c", "e"} {
		if stop, err := MayStop(view, slot, 1); err != nil || !stop.May {
			t.Errorf("MayStop(%s) = %+v, %v; want a yes", slot, stop, err)
		}
	}
}

// If c is really joining, it may become a fourth voter, beside another slot's previous boot. Only two are known to be healthy.
func TestNonVoterBesideAnotherSlotsBootNeedsACleanStop(t *testing.T) {
	t.Parallel()
	for _, nodes := range []string{"vvlll", "vvjll"} {
		view := departuresView(nodes)
		view.Voters = append(view.Voters, api.ID{99})
		if stop, err := MayStop(view, "c", 3); err != nil || !stop.May || !stop.NeedsCleanStop {
			t.Errorf("%s: MayStop(c) = %+v, %v; want a yes for a clean stop only", nodes, stop, err)
		}
	}
}

// The node e may become a sixth voter, and the four others would then be a bare quorum.
func TestSpareNodesBesideAJoiningNode(t *testing.T) {
	t.Parallel()
	view := departuresView("vvvvj")
	view.Voters = append(view.Voters, api.ID{99})
	if stop, err := MayStop(view, "e", 1); err != nil || !stop.May || stop.Survives != 0 {
		t.Errorf("MayStop(e) = %+v, %v; want a yes, and no further loss", stop, err)
	}
}

func TestNoNodeGivesUpItsVoteWithoutLeaveOnStop(t *testing.T) {
	t.Parallel()
	view := departuresView("vvj")
	view.LeaveOnStop = false
	view.Voters = append(view.Voters, api.ID{99})
	if stop, err := MayStop(view, "c", 1); err != nil || !stop.May || stop.NeedsCleanStop {
		t.Errorf("MayStop(c) = %+v, %v; want a yes that does not rely on a clean stop", stop, err)
	}
}

func TestStatusShowsStoppedNodes(t *testing.T) {
	t.Parallel()
	for nodes, want := range map[string][]string{
		"vvl":   {"2 of 3 slots. NO ANSWER FROM c: the next loss", "member c        stopped", "leave-on-stop   on"},
		"vvj":   {"2 of 3 slots, which survive", "member c        nonvoter"},
		"vvf":   {"2 of 3 slots. NO VOTE FROM c: the next loss"},
		"vvvll": {"3 of 5 slots. NO ANSWER FROM d, e: the others survive the loss of 1"},
	} {
		view := departuresView(nodes)
		view.summarizeHealth()
		var status strings.Builder
		view.Write(&status)
		for _, text := range want {
			if !strings.Contains(status.String(), text) {
				t.Errorf("nodes %s: the status lacks %q:\n%s", nodes, text, &status)
			}
		}
	}
}

func TestMayStopWarnsOfWhatFollows(t *testing.T) {
	t.Parallel()
	const usedUp, slowDisk = "the join key is used up", "the disk of c has needed"
	slowC := func(v *View) { v.Health[2].Node.SlowWriteMillis = 1200 }
	for name, c := range map[string]struct {
		nodes  string
		change func(*View)
		want   string // empty for no warning
	}{
		"moves are left":          {"vvv", func(v *View) { v.Moves = api.Moves{Key: api.ID{1}, Left: 1} }, ""},
		"no moves are left":       {"vvv", func(v *View) { v.Moves = api.Moves{Key: api.ID{1}} }, usedUp},
		"no join key":             {"vvv", func(*View) {}, ""},
		"a slow node is needed":   {"vvv", slowC, slowDisk},
		"a slow node stays alone": {"lvv", slowC, slowDisk},
		"a slow node is spare":    {"vvvvv", slowC, ""},
		"the slow node stops":     {"vvv", func(v *View) { v.Health[1].Node.SlowWriteMillis = 1200 }, ""},
	} {
		view := departuresView(c.nodes)
		view.Members[0].Leader, view.Members[1].Leader = false, true
		c.change(view)
		stop, err := MayStop(view, "b", 2)
		var answer strings.Builder
		stop.write(&answer)
		_, warning, _ := strings.Cut(answer.String(), "warning: ")
		if err != nil || !stop.May || !strings.HasPrefix(warning, c.want) || (c.want == "" && warning != "") {
			t.Errorf("%s: the answer is %q, %v; want a yes with the warning %q", name, &answer, err, c.want)
		}
	}
}

func TestStatusWarnsOfFewRestores(t *testing.T) {
	t.Parallel()
	for generation, want := range map[uint64]string{199: "", 200: "only 56 more times", 255: "only 1 more time,", 256: "CANNOT BE RESTORED AGAIN"} {
		view := departuresView("vvv")
		view.Generation = generation
		var status strings.Builder
		view.Write(&status)
		if warns := strings.Contains(status.String(), "limits.md#restores"); warns != (want != "") || !strings.Contains(status.String(), want) {
			t.Errorf("with %d roots, want the warning %q:\n%s", generation, want, &status)
		}
	}
}
