package admission

import (
	"errors"

	"github.com/claviger/claviger/policy"
)

// Weakness returns sentences to append to a message about a build's own constraint. The sentences explain why the constraint is
// weak, and how a policy should name the build instead. The result is empty if the constraint is not weak.
func Weakness(build string) string {
	c, err := policy.ParseConstraint(build)
	if err != nil {
		return ""
	}
	var text string
	for _, weakness := range c.Weaknesses() {
		text += ". This build's own constraint is weak: " + weakness.Error()
		if errors.Is(weakness, policy.ErrAnyProcessor) {
			text += ". 'claviger policy' adds Genoa and Turin to such a build. On Milan, add AMDCPU:milan in that command if you accept that risk"
		}
	}
	if text == "" {
		return ""
	}
	return text + ". In a policy, use the constraint that 'claviger here' or 'claviger measure' prints"
}
