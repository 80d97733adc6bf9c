package guestimage

import (
	"strings"
	"testing"
)

func TestMissingDataDiskOfACloudIsNamed(t *testing.T) {
	for platform, flags := range map[string]string{
		"Google Cloud": "--kind tdx --firmware input --rtmr0 " + strings.Repeat("1", 96),
		"Azure":        "--kind azure --evidence input",
	} {
		t.Run(platform, func(t *testing.T) {
			enterFolder(t, tree{"image.conf": "measure = --disk claviger.raw " + flags, "input": ""})
			expectOutput(t, "check", 0, "has no 'disk'")
		})
	}
}
