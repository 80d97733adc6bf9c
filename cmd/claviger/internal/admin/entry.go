package admin

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/cmd/claviger/internal/access"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/config"
	"github.com/claviger/claviger/cmd/internal/userinput"
	"github.com/claviger/claviger/internal/buildmatch"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/kds/govern"
)

var (
	// entryStart matches the start of an entry of a document. The tokens of a constraint are in capitals, and have no braces.
	entryStart = lazyregexp.New(`^\s*(- +)?(name: |([a-z_]+: +)?\{)`)
	// labelPattern matches what was meant as a name or an id. A longer word may be a measurement.
	labelPattern = lazyregexp.New(`^[^\s:{]{1,63}$`)
)

const whereToFindBuild = "Pass a name or an id from 'claviger policy show POLICY'. You can also quote an entry of its --document"

// ParseTarget is like ParseBuild, but also accepts a name, an id, or an entry of a document.
func ParseTarget(text string) (Target, error) {
	if label := strings.TrimSpace(text); labelPattern.MatchString(label) {
		if id := strings.ToLower(label); buildmatch.IsID(id) {
			label = id
		}
		return Target{Label: label}, nil
	}
	if entryStart.MatchString(text) {
		entry, err := parseEntry(text)
		return Target{Build: entry}, err
	}
	// Discard the warnings of ParseBuild, which are about allowing a build.
	build, _, err := ParseBuild("BUILD", text)
	if err != nil {
		return Target{}, fmt.Errorf("%w\n%s", err, whereToFindBuild)
	}
	return Target{Build: build}, nil
}

// parseEntry parses one entry of a document's list of builds, with or without the list's dash.
func parseEntry(text string) (govern.Alternative, error) {
	lines := strings.Split(strings.TrimLeft(text, "- \t\r\n"), "\n")
	for i := range lines {
		lines[i] = strings.TrimSpace(lines[i]) // each section has one line, so the indentation means nothing
	}
	entry, err := config.Parse[govern.Alternative]([]byte(strings.Join(lines, "\n")))
	if err != nil {
		return entry, cli.Usagef("BUILD is not one entry of a policy: %w", err)
	}
	if !buildmatch.IdentifiesBuild(entry) {
		return entry, cli.Usagef("this entry does not identify one build: pass all of its lines. " +
			"To remove the entry of a signer or of a firmware, pass its id from 'claviger policy show POLICY'")
	}
	return entry, nil
}

// ParseBuild parses the measurements of one build, and returns warnings about them. Messages refer to the argument by the
// name in where. The result is an alternative, that is, one entry of a policy's list of allowed builds.
func ParseBuild(where, text string) (a govern.Alternative, warnings []string, err error) {
	isBareHash := len(text) >= 64 && strings.Trim(text, "0123456789abcdefABCDEF") == "" // 64 hex digits are a SHA-256 hash, the shortest measurement
	if isBareHash {
		return a, nil, cli.Usagef(
			"%s is a measurement without a prefix, such as C: for an SGX enclave; use the whole constraint that 'claviger here' or 'claviger measure' prints",
			where)
	}
	if buildmatch.IsID(text) || govern.CheckBuildName(text) == nil {
		return a, nil, cli.Usagef("%s is a name or an id, which never allows a build; use the measurements that 'claviger here' or 'claviger measure' prints", where)
	}
	c, err := userinput.ParseConstraint(where, text)
	if err != nil {
		return a, nil, err
	}
	a, err = govern.AlternativeOf(c)
	if err != nil {
		return a, nil, cli.Usagef(
			"%.80q does not identify exactly one build: use the measurements from its log or from 'claviger here', such as C:<mrenclave>. For other rules, use 'claviger policy propose'",
			text)
	}
	if a.SNP != nil && a.SNP.Processors == nil {
		a.SNP.Processors = []string{"genoa", "turin"}
		warnings = append(warnings, where+" names no processor, so the policy accepts Genoa and Turin, and not Milan.")
	}
	return a, warnings, nil
}

func hasEntry(list []govern.Alternative, entry govern.Alternative) bool {
	return slices.ContainsFunc(list, func(other govern.Alternative) bool { return access.SameEntry(entry, other) })
}

// peersInHistory returns the entries that a new one should be as strict as. If all of them have been revoked, the last document
// that had any counts.
func peersInHistory(build govern.Alternative, history []govern.Event) (peers access.Rights) {
	for _, event := range slices.Backward(history) {
		if len(peers) == 0 && event.Document != nil {
			peers = access.Of(event.Document).Peers(build)
		}
	}
	return peers
}

// completeEntry gives a build the pins and the requirements that its peers in the policy share, and the name of its code. It refuses
// a result that is weak, or weaker than those peers. The remarks tell the approver of the pins, because BUILD does not show them.
func completeEntry(build govern.Alternative, history []govern.Event) (entry govern.Alternative, remarks []string, err error) {
	build.Name = cmp.Or(build.Name, knownName(build, documentsOf(history)))
	inForce := govern.InForce(history)
	peers := peersInHistory(build, history)
	inherited := peers.InheritPins(build)
	if len(inherited.Undecided) > 0 {
		return build, nil, cli.Usagef("nothing was signed: the build has no %s, and the policy's comparable entries each have one, with different values.\n"+
			"Add the value to the build", strings.Join(inherited.Undecided, " and no "))
	}
	// An entry may have been revoked because of that very value.
	if arePeersRevoked := len(access.Of(inForce).Peers(build)) == 0; arePeersRevoked && len(inherited.Taken) > 0 {
		return build, nil, cli.Usagef("nothing was signed: the build has no %s, and only revoked entries have a value.\n"+
			"Add a value that you trust to the build", strings.Join(inherited.Taken, " and no "))
	}
	for _, pin := range inherited.Taken {
		remarks = append(remarks, fmt.Sprintf("the build has no %s, so it gets the value that the policy's comparable entries share", pin))
	}

	entry = withSharedRequirements(inherited.Entry, history)
	if hasEntry(inForce.Allow, entry) {
		return entry, remarks, nil
	}
	if err := CheckGenerated(entry, inForce.Allow...); err != nil {
		return build, nil, err
	}
	return entry, remarks, checkAsStrictAs(peers, entry)
}

// withSharedRequirements gives a build the requirements on the machine that it lacks, and that its peers in the policy share.
func withSharedRequirements(build govern.Alternative, history []govern.Event) govern.Alternative {
	shared := build
	for i, peer := range peersInHistory(build, history) {
		candidate := withRequirementsOf(peer.Entry, build)
		if i > 0 && !access.SameEntry(candidate, shared) {
			return build // completeEntry refuses it if it is weaker than all of them
		}
		shared = candidate
	}
	return shared
}

func withRequirementsOf(model, build govern.Alternative) govern.Alternative {
	build.TCB = cmp.Or(build.TCB, model.TCB)
	build.StatelessTPM = build.StatelessTPM || model.StatelessTPM
	build.BoundReport = build.BoundReport || model.BoundReport
	if build.SNP != nil && build.SNP.MinTCB == nil && slices.Equal(build.SNP.Processors, model.SNP.Processors) {
		build.SNP = new(*build.SNP)
		build.SNP.MinTCB = model.SNP.MinTCB
	}
	return build
}
