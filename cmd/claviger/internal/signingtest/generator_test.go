//go:build unix

package signingtest

import (
	"cmp"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
)

// generator draws steps, and plays each at once. It looks at the model, so that most steps have an effect.
type generator struct {
	*rand.Rand
	hosts     *generator // draws what happens to single nodes; it has its own random numbers
	namer     *generator // draws names in the same way; nil in a sequence without names
	world     *world
	model     *model
	weights   []int // of the activities
	publishes bool
	touched   string // the build that was last allowed or revoked
}

// activities are the things that happen between restores.
var activities = []struct {
	weight int
	draw   func(*generator) string
}{
	{12, func(g *generator) string { return "allow build=" + g.drawBuild(false) + g.drawSigning() }},
	{10, func(g *generator) string { return "revoke build=" + g.drawBuild(true) + g.drawSigning() }},
	{8, func(g *generator) string { return g.oneOf("propose", "apply") + g.drawEdit() + g.drawSigning() }},
	{10, (*generator).drawOldFile},
	{5, func(g *generator) string { return "rotate" + g.drawSigning() }},
	{5, (*generator).drawVersionChange},
	{4, (*generator).drawSecretChange},
	{5, (*generator).drawAnswer},
	{3, (*generator).drawFollowing},
	{4, (*generator).drawExpiry},
	{2, func(g *generator) string { return g.oneOf("snapshot", "backup", "backup") }},
	{2, func(g *generator) string { return g.maybe(60, "forget by="+g.oneOf(keyNames...)) }},
	{1, func(g *generator) string { return "look by=" + g.oneOf(g.model.approvers()...) }},
	{4, (*generator).drawRemovalOfKey},
	{3, (*generator).drawForSecondPolicy},
}

// generate plays the sequence of a seed.
func generate(w *world, seed uint64) {
	g := &generator{Rand: rand.New(rand.NewPCG(seed, 0)), world: w, model: w.model}
	g.hosts = &generator{Rand: rand.New(rand.NewPCG(seed, 1))}
	if seed%2 == 1 {
		g.namer = &generator{Rand: rand.New(rand.NewPCG(seed, 2))}
	}
	// Each sequence favours some activities and omits others, so that their rarer combinations occur.
	for _, activity := range activities {
		g.weights = append(g.weights, activity.weight*[]int{0, 1, 1, 3}[g.IntN(4)])
	}
	g.weights[0]++
	nodes := g.maybe(10, " nodes=3")
	if g.hosts.IntN(100) < 20 && seed > fixedSeeds { // three nodes take three times as long, so longer runs have more of them
		nodes = " nodes=3"
	}
	cluster := nodes + g.maybe(6, " early") + g.maybe(25, " "+secondPolicy)
	g.playLine("start" + cmp.Or(g.hosts.maybe(12, " upgraded"), cluster) + g.maybe(70, " threshold=2") +
		g.oneOf("", "", " add=vendor", " add=tdx1@fw2", " add=tdx2@fw1", " add=dave", " freshness=key"))
	g.publishes = g.IntN(100) < 12 // it takes as long as all other steps together
	g.playLine(g.maybe(40, g.drawSecretChange()))
	g.playPublication()
	g.playLine(g.maybe(30, "snapshot"))
	for range []int{0, 0, 1, 1, 1, 1, 1, 1, 1, 2}[g.IntN(10)] {
		g.playLine(g.hosts.maybe(15, "restore planned"))
		g.playLine(g.maybe(50, "backup"))
		g.playActivities(g.IntN(2))
		if len(w.machines) > 1 {
			g.playOutages()
		}
		g.playActivities(2 + g.IntN(3))
		g.playLine(g.maybe(25, g.drawRemovalOfKey()))
		g.playPublication()
		g.playLine(g.drawRestore())
		g.playReturnedKeys()
		g.playRepair()
		g.playPublication()
	}
	g.playActivities(max(1, 7-len(w.played)))
	g.playLine(g.drawOldFile())
	g.playLine(g.maybe(50, g.drawExpiry()))
	g.playLine("settle" + g.drawRepairOptions())
	if len(w.models) > 1 {
		g.playLine("settle " + secondPolicy)
	}
}

func (g *generator) playLine(line string) {
	if line == "" {
		return
	}
	before := g.model.current
	g.world.playStep(strings.Fields(g.addNames(line)))
	g.world.model = g.model
	if before.Policy != "" && before.text() != g.model.current.text() {
		g.world.playStep(step{"commit", fmt.Sprint("as=c", len(g.model.commits))})
	}
}

func (g *generator) playActivities(count int) {
	var lots []int
	for i, weight := range g.weights {
		lots = append(lots, slices.Repeat([]int{i}, weight)...)
	}
	for count > 0 {
		if line := activities[lots[g.IntN(len(lots))]].draw(g); line != "" {
			g.playLine(line)
			count--
			if strings.HasPrefix(line, "allow") { // the new build may turn out to be flawed
				g.playLine(g.maybe(50, "revoke build="+g.touched+g.drawSigning()))
			}
		}
	}
}

// playOutages lets up to two of three nodes crash or stop cleanly. Sometimes they return after a change.
func (g *generator) playOutages() {
	h := g.hosts
	if h.IntN(3) == 0 {
		g.playLine("backup")
		g.playLine("lag")
		return
	}
	nodes := strings.Split(h.someOf(slots, 2), ",")
	g.playLine(h.maybe(90, h.oneOf("down", "stop")+" node="+nodes[0]))
	g.playLine(h.maybe(70, "stop node="+nodes[1]))
	g.playLine(h.maybe(15, "backup"))
	if h.IntN(3) > 0 {
		return
	}
	g.playActivities(1)
	for _, node := range nodes {
		g.playLine(h.maybe(70, "return node="+node))
	}
}

// playPublication publishes a guest, and sometimes replaces its secret afterwards.
func (g *generator) playPublication() {
	if g.publishes && g.model.hasPolicy() {
		g.playLine("publish by=" + g.oneOf(g.model.approvers()...))
		g.playLine(g.maybe(50, g.drawSecretChange()))
	}
}

// playReturnedKeys lets those act first whose removal a restore has lost.
func (g *generator) playReturnedKeys() {
	if !g.model.hasPolicy() {
		return
	}
	for _, name := range g.model.returned("writer") {
		g.playLine(g.maybe(70, "put by="+name))
	}
	removed := g.model.returned("approver")
	if len(removed) == 0 {
		return
	}
	for range g.IntN(5) {
		by := " by=" + strings.Join(removed, ",")
		if others := without(g.model.approvers(), removed); len(others) > 0 {
			by += g.maybe(25, ","+g.oneOf(others...))
		}
		edit := g.oneOf(" drop="+g.oneOf(g.model.approvers()...), g.drawEdit())
		g.playLine(g.oneOf("allow build="+g.drawBuild(false), "propose"+edit, "forge change"+edit, "forge", "forge", "repair") + by)
	}
}

func (g *generator) drawRemovalOfKey() string {
	people := commentsOf(slices.Concat(g.model.current.Approvers.Keys, g.model.current.Writers))
	return "propose drop=" + g.oneOf(people...) + g.drawSigners(0)
}

// drawForSecondPolicy gives journals entries that say nothing about the first policy.
func (g *generator) drawForSecondPolicy() string {
	if len(g.world.models) == 1 {
		return "look by=" + g.oneOf(g.model.approvers()...)
	}
	verb := g.oneOf("allow build=sgx2", "revoke build=sgx1", "revoke build=sgx2", "rotate", "put", "recover")
	return verb + " " + secondPolicy + " by=" + g.oneOf("alice", "bob", "alice,bob")
}

// playRepair plays a whole or a partial repair, while other work goes on.
func (g *generator) playRepair() {
	if g.world.isConfirmed() && g.IntN(4) > 0 {
		return
	}
	g.playActivities(g.IntN(5) / 3)
	g.playLine(g.maybe(10, "forget by="+g.oneOf(keyNames...)))
	for range g.IntN(5) / 2 {
		style := g.oneOf("", "", "", " terminal", " script", " started")
		g.playLine("repair" + style + " by=" + g.someOf(g.model.everybody(), 1+g.IntN(2)) + g.maybe(60, " all") + g.maybe(20, g.drawJournals()))
		g.playLine(g.maybe(30, g.drawFollowing()))
	}
	g.playLine(g.maybe(10, "excuse by="+g.someOf(g.model.everybody(), 1+g.IntN(2))+g.maybe(40, " only")))
	if !g.world.isConfirmed() && g.IntN(100) < 12 {
		g.playLine(g.maybe(50, "backup"))
		g.playLine(g.drawRestore())
		g.playReturnedKeys()
	}
	g.playLine(g.maybe(6, "confirm"+g.drawSigners(0)))
	everybody := g.model.everybody()
	people := " by=" + g.someOf(everybody, len(everybody)-g.IntN(3))
	g.playLine(g.maybe(85, "recover"+people+g.maybe(60, " excuse")+g.maybe(50, " leave")+g.maybe(20, " without=pipeline")+g.drawRepairOptions()))
}

func (g *generator) oneOf(choices ...string) string {
	if len(choices) == 0 {
		return enclaveNames[0]
	}
	return choices[g.IntN(len(choices))]
}

func (g *generator) maybe(percent int, text string) string {
	if g.IntN(100) < percent {
		return text
	}
	return ""
}

func (g *generator) someOf(names []string, count int) string {
	names = slices.Clone(names)
	g.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })
	return strings.Join(names[:min(max(count, 1), len(names))], ",")
}

// drawSigners draws as many approvers as the threshold, plus extra.
func (g *generator) drawSigners(extra int) string {
	return " by=" + g.someOf(g.model.approvers(), g.model.current.Approvers.Threshold+extra)
}

func (g *generator) drawSigning() string {
	style := g.oneOf("", "", "", "", " json", " api", " approve")
	if g.IntN(4) == 0 {
		return g.drawSigners(-1) + style + g.maybe(60, " short")
	}
	return g.drawSigners(0) + style
}

// drawBuild draws a build that the policy lists, or one that it does not list.
func (g *generator) drawBuild(listed bool) string {
	choices := without(g.model.current.buildNames(), []string{vendor, guestImage})
	if !listed {
		all := slices.Clone(enclaveNames)
		for _, image := range imageNames {
			all = append(all, image+"@"+g.oneOf(firmwareNames...))
		}
		choices = without(all, choices)
	}
	if !slices.Contains(choices, g.touched) || g.IntN(3) == 0 {
		g.touched = g.oneOf(choices...)
	}
	return g.touched
}

func (g *generator) drawEdit() string {
	current := g.model.current
	switch g.IntN(10) {
	case 0:
		return " add=" + g.drawBuild(false) + g.maybe(50, " drop="+g.oneOf(current.buildNames()...))
	case 1:
		return " drop=" + g.oneOf(current.buildNames()...)
	case 2, 3, 4:
		name := g.oneOf(keyNames...)
		if slices.Contains(slices.Concat(current.Approvers.Keys, current.Writers), keys[name].line) {
			return " drop=" + name
		}
		return " add=" + name
	case 5:
		return " firmware=" + g.oneOf(firmwareNames...)
	case 6:
		return g.oneOf(" strict=", " strict=", " lax=") + g.oneOf(current.buildNames()...)
	case 7:
		return " add=vendor svn=" + g.oneOf("1", "2", "3")
	case 8:
		return " threshold=" + g.oneOf("1", "2", "3")
	}
	return g.oneOf(" freshness=key", " freshness=channel", " keys="+g.someOf(keyRuleNames, 1+g.IntN(2)))
}

// drawOldFile submits an earlier commit, and prefers those that permit more than the policy does, or than the cluster
// remembers.
func (g *generator) drawOldFile() string {
	var remembered []right
	for _, st := range g.model.history {
		remembered = append(remembered, st.adds...)
	}
	var choices []string
	for _, name := range slices.Sorted(maps.Keys(g.model.commits)) {
		old := g.model.current
		old.document = g.model.commits[name]
		if old.text() != g.model.current.text() {
			lots := 1 + 2*len(without(old.rights(), g.model.current.rights()))
			lots += 10 * len(without(old.rights(), remembered))
			choices = append(choices, slices.Repeat([]string{name}, lots)...)
		}
	}
	if len(choices) == 0 {
		return ""
	}
	edit := g.oneOf("", g.drawEdit(), " firmware="+g.oneOf(firmwareNames[1:]...))
	return g.oneOf("apply", "apply", "apply", "propose") + " from=" + g.oneOf(choices...) + edit + g.drawSigning()
}

func (g *generator) drawVersionChange() string {
	switch current := g.model.current; {
	case g.model.counter < 2:
		return "rotate" + g.drawSigning()
	case current.disabled > current.retired:
		return g.oneOf("enable", fmt.Sprint("retire version=", 1+g.IntN(current.disabled))) + g.drawSigning()
	}
	version := 1 + g.IntN(min(g.model.counter-1, highestNumber))
	return fmt.Sprint(g.oneOf("disable", "disable", "disable", "retire"), " version=", version, g.drawSigning()) // this retirement is refused
}

func (g *generator) drawSecretChange() string {
	verb := "put"
	if g.model.secret > 0 {
		verb = g.oneOf("put", "put", "delete")
	}
	if writers := commentsOf(g.model.current.Writers); len(writers) > 0 && g.IntN(2) == 0 {
		return verb + " by=" + g.oneOf(writers...)
	}
	return verb + g.drawSigners(0)
}

func (g *generator) drawAnswer() string {
	if len(g.model.waiting) == 0 {
		return ""
	}
	return fmt.Sprint(g.oneOf("approve", "reject"), " pick=", g.IntN(3), g.drawSigners(-g.IntN(2)))
}

func (g *generator) drawFollowing() string {
	if g.world.advised.text == "" {
		return ""
	}
	return fmt.Sprint("follow pick=", g.IntN(4), g.maybe(50, " by="+g.oneOf(g.model.approvers()...)))
}

func (g *generator) drawExpiry() string {
	if !slices.ContainsFunc(g.model.waiting, func(st *statement) bool { return st.Expires == today() }) {
		return ""
	}
	return "midnight"
}

func (g *generator) drawJournals() string {
	return " journals=" + g.someOf(keyNames, 1+g.IntN(len(keyNames)))
}

// drawRestore draws an accident, in which each disk has its own fate, or a lie of the host, in which all have the same.
func (g *generator) drawRestore() string {
	line := "restore" + g.maybe(10, " planned")
	lie := g.maybe(35, "old")
	if g.world.survivor != nil {
		lie = g.maybe(70, "old")
	}
	if g.world.lastStop != nil && g.IntN(4) > 0 {
		lie = "stopped"
		line += g.maybe(60, " folder=old") + g.oneOf("", "", "", "", " memory=gone", " memory=gone", " memory=old")
	}
	for _, m := range g.world.machines {
		fate := g.oneOf("", "gone", "gone", "old", "damaged")
		if m.isOff() { // its disk is outdated already
			fate = g.maybe(30, fate)
		}
		if fate = cmp.Or(lie, fate); fate != "" {
			line += " " + m.slot + "=" + fate
		}
	}
	if strings.Contains(line, "damaged") {
		line += fmt.Sprint(" depth=", g.IntN(12))
	}
	return line + g.maybe(25, " snapshot=first") + g.maybe(20, g.drawJournals()) + g.maybe(10, " days=15")
}

func (g *generator) drawRepairOptions() string {
	return g.maybe(50, " all") + g.maybe(40, " started") + g.maybe(30, g.drawJournals()) +
		g.oneOf("", "", "", " answer=skip", " answer=repeat")
}
