package engine

import "slices"

// Logs returns what the bundle logged while it was evaluated.
func (p *Program) Logs() []LogLine { return slices.Clone(p.logs) }

// Limits returns the limits of the program's calls.
func (p *Program) Limits() Limits { return p.limits }
