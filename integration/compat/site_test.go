package main

import "testing"

// Each recording adds sites to a run. These together need more ports than freePorts chooses from.
func TestFinishedSitesReturnTheirPorts(t *testing.T) {
	c := &checker{tmp: t.TempDir()}
	for i := range 1000 {
		if err := c.onCopy("", func(*site) error { return nil }); err != nil {
			t.Fatalf("site %d: %v", i, err)
		}
	}
}

// A site restarts its processes on the same ports, so no other site may get them in between.
func TestStoppedSiteKeepsItsPorts(t *testing.T) {
	c := &checker{tmp: t.TempDir()}
	err := c.onCopy("", func(s *site) error {
		s.stop(false)
		for _, port := range s.ports {
			if !given[port] {
				t.Errorf("port %s is no longer reserved", port)
			}
		}
		return nil
	})
	if err != nil {
		t.Fatalf("create a site: %v", err)
	}
}
