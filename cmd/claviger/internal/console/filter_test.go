package console

import (
	"strings"
	"testing"
)

func TestFilterSelectsWholeNamesAndPastedMeasurements(t *testing.T) {
	t.Parallel()
	mrtd, rtmr2 := strings.Repeat("a1", 48), strings.Repeat("b2", 48)
	for text, want := range map[string]bool{
		"": true, "worker-10": true, "worker-1": false, "worker-a1a1": false,
		"a1a1": true, "1a1a": false, rtmr2: true, "rtmr2 " + rtmr2[:16] + "…": true,
		"td:" + mrtd + " rtmr2:" + rtmr2:                    true,
		"td:" + mrtd + " rtmr2:" + strings.Repeat("c3", 48): false,
	} {
		if got := (eventFilter{build: text}).selectsBuild("Worker-10", mrtd, rtmr2); got != want {
			t.Errorf("the filter %q selects the build: %v, want %v", text, got, want)
		}
	}
	for text, want := range map[string]bool{"": true, "acme": true, "shop-10": true, "acme/shop-10": true, "acme/shop-1": false} {
		if got := (eventFilter{policy: text}).selectsPolicy("acme/shop-10"); got != want {
			t.Errorf("the filter %q selects the policy: %v, want %v", text, got, want)
		}
	}
}
