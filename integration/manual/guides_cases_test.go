package manual

import (
	"fmt"
	"strings"
	"testing"
)

// This file chooses the cases of TestGuidesLoseNothing, which guides_test.go describes. A factor is one thing that varies between cases,
// such as the moment of the key rotation. There are too many combinations to run, so the cases cover every pair of values.

// A guideCase has one value for each factor.
type guideCase [guideFactorCount]string

const (
	restoresFactor      = iota // how often the cluster is restored from the one snapshot
	rotationFactor             // when the policy's keys are rotated
	newNameFactor              // when workloads first use a new key name
	writeFactor                // when the workloads write new data
	hostFactor                 // when the function host starts after a restore
	guestFactor                // when the guest does
	programFactor              // when the programs do
	backupFactor               // the step after which the workloads are backed up
	backupRestoreFactor        // when that backup is restored
	operatorsFactor            // whether an operator is removed
	guideFactorCount
)

// The values of the factors.
const (
	// The phases of a scenario, relative to the cluster's snapshot and restores.
	beforeSnapshot    = "before-snapshot"
	afterSnapshot     = "after-snapshot"
	afterFirstRestore = "after-restore"
	atTheEnd          = "last"

	// When a workload starts after a restore.
	duringRepair = "during-repair"
	afterRepair  = "after-repair"
	keepsRunning = "keeps-running"

	// The steps after which a backup can be taken.
	atSnapshot     = "snapshot"
	atNewVersion   = "new-version"  // the version exists, and no data has it yet
	atRedeployment = "redeployment" // programs have started with both keys
	atReencryption = "reencryption" // they have re-encrypted their data, and still run with both keys
	atRotationEnd  = "rotation"
	atRepair       = "repair"

	withCluster = "with-cluster" // during the last restore of the cluster, if the backup exists by then

	sameOperators  = "same"
	operatorLeaves = "one-leaves" // between an earlier snapshot and the one that is restored
)

var guideFactors = [guideFactorCount]struct {
	name   string
	values []string
}{
	restoresFactor:      {"restores", []string{"1", "2"}},
	rotationFactor:      {"rotation", []string{beforeSnapshot, afterSnapshot, afterFirstRestore, atTheEnd}},
	newNameFactor:       {"name", []string{beforeSnapshot, afterSnapshot, afterFirstRestore}},
	writeFactor:         {"write", []string{beforeSnapshot, afterSnapshot, afterFirstRestore}},
	hostFactor:          {"host", []string{duringRepair, afterRepair, keepsRunning}},
	guestFactor:         {"guest", []string{duringRepair, afterRepair}},
	programFactor:       {"programs", []string{duringRepair, afterRepair}},
	backupFactor:        {"backup", []string{atSnapshot, atNewVersion, atRedeployment, atReencryption, atRotationEnd, atRepair}},
	backupRestoreFactor: {"backup-restore", []string{withCluster, atTheEnd}},
	operatorsFactor:     {"operators", []string{sameOperators, operatorLeaves}},
}

// everydayGuideCases run for every commit. Each needs more than two particular values, so the pairs alone might miss it.
var everydayGuideCases = []guideCase{
	// A project is written after the snapshot and not called during the repair, and a guest boots between two restores.
	{"2", atTheEnd, beforeSnapshot, afterSnapshot, duringRepair, duringRepair, duringRepair, atRepair, atTheEnd, operatorLeaves},
	// The restore loses a rotation and the first use of a key name, and the backup is from between two deployments.
	{"1", afterSnapshot, afterSnapshot, afterSnapshot, duringRepair, duringRepair, duringRepair, atRedeployment, atTheEnd, sameOperators},
}

func (c guideCase) String() string {
	var parts []string
	for factor, value := range c {
		parts = append(parts, guideFactors[factor].name+"="+value)
	}
	return strings.Join(parts, ",")
}

// A valuePair is the values of two factors.
type valuePair struct {
	first, second           int
	firstValue, secondValue string
}

func (c guideCase) valuePairs() (pairs []valuePair) {
	for first := range c {
		for second := first + 1; second < len(c); second++ {
			pairs = append(pairs, valuePair{first, second, c[first], c[second]})
		}
	}
	return pairs
}

// countPairs returns how many pairs of a case are new, and how often the others have been used.
func (c guideCase) countPairs(uses map[valuePair]int) (added, repeated int) {
	for _, pair := range c.valuePairs() {
		if uses[pair] == 0 {
			added++
		}
		repeated += uses[pair]
	}
	return added, repeated
}

func allGuideCases() []guideCase {
	cases := []guideCase{{}}
	for factor := range guideFactors {
		var longer []guideCase
		for _, c := range cases {
			for _, c[factor] = range guideFactors[factor].values {
				longer = append(longer, c)
			}
		}
		cases = longer
	}
	return cases
}

// pairwiseGuideCases returns the cases that, together with the everyday ones, contain every pair of values. Each adds as many
// pairs as possible. Among equals it is the first whose pairs were used least, so the result is varied and always the same.
func pairwiseGuideCases() (chosen []guideCase) {
	uses := map[valuePair]int{}
	cover := func(c guideCase) {
		for _, pair := range c.valuePairs() {
			uses[pair]++
		}
	}
	for _, c := range everydayGuideCases {
		cover(c)
	}
	all := allGuideCases()
	for {
		var best guideCase
		var mostAdded, leastRepeated int
		for _, c := range all {
			added, repeated := c.countPairs(uses)
			if added > mostAdded || (added == mostAdded && repeated < leastRepeated) {
				best = c
				mostAdded, leastRepeated = added, repeated
			}
		}
		if mostAdded == 0 {
			return chosen
		}
		cover(best)
		chosen = append(chosen, best)
	}
}

func runGuideCases(t *testing.T, cases []guideCase) {
	for i, c := range cases {
		t.Run(fmt.Sprint(i+1), func(t *testing.T) {
			t.Parallel()
			t.Log(c)
			newGuideScenario(t, c).runAllPhases()
		})
	}
}
