package govern

// AcceptsMany reports whether a statement lets registers take states of a list, which comes beside it. Accept is then the hash of the list, as
// api.EncodeStates returns it.
func (s *Statement) AcceptsMany() bool { return s.Register == "" && !s.Accept.IsZero() }
