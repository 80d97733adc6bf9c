package nodesetup

import "fmt"

// NoSpareKeyWarning returns a warning if each of several operators must sign. Otherwise it returns nil.
func NoSpareKeyWarning(threshold uint64, operators int) (lines []string) {
	if threshold < 2 || threshold < uint64(operators) {
		return nil
	}
	return []string{fmt.Sprintf("WARNING: all %d operators must sign, so after the loss of one key nobody can change or restore the cluster. "+
		"List more operators than the threshold.", threshold)}
}
