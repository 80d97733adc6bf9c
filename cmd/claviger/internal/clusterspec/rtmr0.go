package clusterspec

import "github.com/claviger/claviger/cmd/internal/cli"

// PinsRTMR0 reports whether the image's registers include RTMR0, so that it does not come from the machines.
// The image's files are relative to dir. A file that cannot be read pins nothing.
func (i Image) PinsRTMR0(s *cli.Streams, dir string) bool {
	pins, err := Image{Registers: i.Registers}.Load(s, dir, nil)
	return err == nil && pins.measured["RTMR0"] != ""
}
