package clusterspec

import "github.com/claviger/claviger/cmd/internal/cli"

// PinsRTMR0 reports whether the image's expected measurements include RTMR0, so that its value is not taken from the
// machines. The image's file names are relative to dir. The result is false if the file cannot be read.
func (i Image) PinsRTMR0(s *cli.Streams, dir string) bool {
	pins, err := Image{Registers: i.Registers}.Load(s, dir, nil)
	return err == nil && pins.measured["RTMR0"] != ""
}
