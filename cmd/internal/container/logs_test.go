package container

import (
	"fmt"
	"strings"
	"testing"
)

func TestLogServerNeedsReaders(t *testing.T) {
	for _, readers := range [][]string{nil, {"a key"}} {
		app := newExampleApplication()
		app.LogReaders = readers
		for i := range app.Services {
			app.Services[i].TLS = nil
		}
		files, err := app.generateFiles(false)
		must(t, err)
		want := readers != nil
		for _, unit := range []string{logsUnitName, tlsUnitName} {
			if _, found := files[unitsDir+unit]; found != want {
				t.Errorf("with the readers %q: %s exists = %v, want %v", readers, unit, found, want)
			}
		}

		app.Services[0].Ports = []Port{{Protocol: "tcp", Published: LogPort, Target: 80}}
		if refused := strings.Contains(fmt.Sprint(app.Check()), "needs the port 7601"); refused != want {
			t.Errorf("with the readers %q: publishing the log port is refused = %v, want %v", readers, refused, want)
		}
	}
}
