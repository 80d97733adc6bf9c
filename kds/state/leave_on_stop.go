package state

import "io"

// writeLeaveOnStop writes the operators' choice of api.LeaveOnStop, from LevelDepartures on.
func (d *data) writeLeaveOnStop(w io.Writer) (int64, error) {
	if d.level < LevelDepartures {
		return 0, nil
	}
	out := newValueWriter(w)
	out.write(d.leaveOnStop)
	return out.flush()
}

func (d *data) restoreLeaveOnStop(src *snapshotReader) error {
	if d.level < LevelDepartures {
		return nil
	}
	return src.readValue(boolSize, &d.leaveOnStop)
}
