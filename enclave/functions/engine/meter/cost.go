package meter

func (m *foreign) checkCost() error { return nil }
