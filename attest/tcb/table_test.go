package tcb

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// mergeTable restates the merge rules of DESIGN.md independently of the code. Rows are the platform's statuses, and
// columns are a component's. "=" means that the platform's status is unchanged.
const mergeTable = `
                                   UpToDate  OutOfDate                     Revoked  NotSupported
UpToDate                           =         OutOfDate                     Revoked  NotSupported
SWHardeningNeeded                  =         OutOfDate                     Revoked  NotSupported
ConfigurationNeeded                =         OutOfDateConfigurationNeeded  Revoked  NotSupported
ConfigurationAndSWHardeningNeeded  =         OutOfDateConfigurationNeeded  Revoked  NotSupported
OutOfDate                          =         =                             Revoked  NotSupported
OutOfDateConfigurationNeeded       =         =                             Revoked  NotSupported
Revoked                            =         =                             =        NotSupported
NotSupported                       =         =                             =        =
`

// parseStatusTable returns the cells by row and column.
func parseStatusTable(t *testing.T, text string) (rows, columns []Status, cell map[[2]Status]Status) {
	t.Helper()
	cell = map[[2]Status]Status{}
	for i, line := range strings.Split(strings.TrimSpace(text), "\n") {
		words := strings.Fields(line)
		if i == 0 {
			for _, w := range words {
				columns = append(columns, Status(w))
			}
			continue
		}
		row := Status(words[0])
		rows = append(rows, row)
		for n, column := range columns {
			to := Status(words[n+1])
			if to == "=" {
				to = row
			}
			cell[[2]Status{row, column}] = to
		}
	}
	return rows, columns, cell
}

// launches lists what a quote can say about the currently loaded TDX module: nothing, or TEE_TCB_SVN_2. level is the index
// of the platform level that this SVN reaches (2 for none), and module is the module's resulting status.
var launches = map[string]struct {
	svn2   *[16]byte
	level  int
	module Status
}{
	"version 4":               {},
	"current":                 {&[16]byte{9, 1, 6}, 0, UpToDate},
	"newer than known":        {&[16]byte{200, 1, 200}, 0, UpToDate},
	"old module in force":     {&[16]byte{8, 1, 6}, 0, OutOfDate},
	"old microcode in force":  {&[16]byte{9, 1, 5}, 1, UpToDate},
	"unknown module in force": {&[16]byte{9, 2, 6}, 0, NotSupported},
	"version 0, current":      {&[16]byte{4, 0, 6}, 0, UpToDate},
	"version 0, old module":   {&[16]byte{3, 0, 6}, 2, UpToDate},
	"version 0, old firmware": {&[16]byte{4, 0, 5}, 1, UpToDate},
}

// relaunchTable has the status at launch in its rows, and the current status in its columns.
const relaunchTable = `
                              UpToDate                              SWHardeningNeeded                     ConfigurationNeeded                   ConfigurationAndSWHardeningNeeded
OutOfDate                     TDRelaunchAdvised                     TDRelaunchAdvised                     TDRelaunchAdvisedConfigurationNeeded  TDRelaunchAdvisedConfigurationNeeded
OutOfDateConfigurationNeeded  TDRelaunchAdvisedConfigurationNeeded  TDRelaunchAdvisedConfigurationNeeded  TDRelaunchAdvisedConfigurationNeeded  TDRelaunchAdvisedConfigurationNeeded
`

// expectedStatus computes the status from the tables. As DESIGN.md specifies, it evaluates both the TCB at launch and the current one.
func expectedStatus(cell, again map[[2]Status]Status, launch, now, module, moduleNow, qe Status) Status {
	whole := func(platform, module Status) Status { return cell[[2]Status{cell[[2]Status{platform, module}], qe}] }
	first := whole(launch, module)
	if now == "" {
		return first
	}
	second := whole(now, moduleNow)
	if second == NotSupported {
		return NotSupported
	}
	if advised, ok := again[[2]Status{first, second}]; ok {
		return advised
	}
	return first
}

// TestMergeTable evaluates every platform status with every status of QE and module and every way of launch, through real
// documents and SVNs, and compares with the table.
func TestMergeTable(t *testing.T) {
	t.Parallel()
	rows, columns, cell := parseStatusTable(t, mergeTable)
	_, _, again := parseStatusTable(t, relaunchTable)
	combinations := map[string]int{}
	check := func(kind, what string, got, want Status) {
		combinations[kind]++
		if got != want {
			t.Errorf("%s: %s is %s, the rules say %s", kind, what, got, want)
		}
	}
	for _, platform := range rows {
		for _, component := range columns {
			check("merge", fmt.Sprint(platform, component), Merge(platform, component), cell[[2]Status{platform, component}])
		}
	}
	for _, platform := range rows {
		for _, qe := range columns {
			info := &Info{ID: SGX, Levels: []Level{{SGX: [16]byte{5}, Status: platform}}}
			p := Platform{Components: [16]byte{5}, QEISVSVN: svnOf(qe)}
			if platform == NotSupported {
				info.Levels[0].Status, p.Components[0] = UpToDate, 4
			}
			r, err := Evaluate(info, tableIdentity(), p)
			if err != nil {
				t.Fatal(err)
			}
			check("SGX", fmt.Sprint(platform, qe), r.Status, cell[[2]Status{platform, qe}])
		}
	}
	for _, sgx := range rows {
		for _, td := range rows {
			for _, module := range append(slices.Clone(columns), "version 0") {
				for _, qe := range columns {
					for name, launch := range launches {
						info, p := tableTD(sgx, td, module, qe)
						p.TD.TEETCBSVN2 = launch.svn2
						if sgx == NotSupported && td != NotSupported {
							continue // the SGX part cannot be without a level if the whole has one
						}
						moduleStatus, now := module, Status("")
						if module == "version 0" {
							moduleStatus = UpToDate
						}
						if launch.svn2 != nil {
							now = NotSupported
							if launch.level < 2 && sgx != NotSupported {
								now = info.Levels[launch.level].Status
							}
						}
						r, err := Evaluate(info, tableIdentity(), p)
						if err != nil {
							t.Fatal(err)
						}
						want := expectedStatus(cell, again, td, now, moduleStatus, launch.module, qe)
						check("TDX", fmt.Sprintf("SGX part %s, TD %s, module %s, QE %s, %s", sgx, td, module, qe, name), r.Status, want)
					}
				}
			}
		}
	}
	total := 0
	for kind, n := range combinations {
		t.Logf("%s: %d combinations", kind, n)
		total += n
	}
	if total < 5000 {
		t.Fatalf("only %d combinations", total)
	}
	t.Logf("%d combinations in all", total)
}

// svnOf is the SVN of a QE or module with that status in the documents of the table.
func svnOf(s Status) uint16 {
	return map[Status]uint16{UpToDate: 9, OutOfDate: 7, Revoked: 3, NotSupported: 1}[s]
}

var tableLevels = []ISVLevel{{ISVSVN: 9, Status: UpToDate}, {ISVSVN: 5, Status: OutOfDate}, {ISVSVN: 2, Status: Revoked}}

func tableIdentity() *Identity { return &Identity{ID: TDQE, Levels: tableLevels} }

// tableTD makes documents and SVNs of a TD whose SGX part reaches a level of status sgx and which as a whole reaches one of
// status td. The two differ in the microcode's TDX component.
func tableTD(sgx, td, module, qe Status) (*Info, Platform) {
	const newest, older, oldest, none = 6, 5, 4, 3
	level := func(cpu, microcode byte, s Status) Level {
		if s == NotSupported {
			s = UpToDate // not reached
		}
		return Level{SGX: [16]byte{cpu}, TDX: [16]byte{4, 0, microcode}, Status: s}
	}
	info := &Info{
		ID: TDX, Module: new(Module), Levels: []Level{level(5, newest, sgx), level(5, oldest, td)},
		Modules: []ModuleLevel{{ID: "TDX_01", Levels: tableLevels}},
	}
	svn := [16]byte{byte(svnOf(module)), 1, older}
	if sgx == td {
		svn[2] = newest
	}
	if module == "version 0" {
		svn[0], svn[1] = 4, 0
	}
	p := Platform{Components: [16]byte{5}, QEISVSVN: svnOf(qe), TD: &TD{TEETCBSVN: svn}}
	if td == NotSupported {
		p.TD.TEETCBSVN[2] = none
	}
	if sgx == NotSupported {
		p.Components[0] = 4
	}
	return info, p
}
