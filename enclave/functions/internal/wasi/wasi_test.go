package wasi

import (
	"testing"
	"time"

	"github.com/tetratelabs/wazero"
	"github.com/tetratelabs/wazero/api"
	standard "github.com/tetratelabs/wazero/imports/wasi_snapshot_preview1"
)

type quietSystem struct{}

func (quietSystem) Now() time.Time       { return time.Unix(1, 0) }
func (quietSystem) Sleep(time.Duration)  {}
func (quietSystem) Random([]byte)        {}
func (quietSystem) Print(uint32, []byte) {}
func (quietSystem) Exit(uint32)          {}

func newProcess(t testing.TB) Process {
	files, err := NewFiles(map[string][]byte{"lib/a": []byte("old")}, map[string][]byte{"lib/a": []byte("hello")})
	if err != nil {
		t.Fatal(err)
	}
	return NewProcess(Config{Files: files, Args: []string{"a"}, Env: []string{"A=b"}})
}

func TestAllFunctionsHaveTheStandardTypes(t *testing.T) {
	r := wazero.NewRuntimeWithConfig(t.Context(), wazero.NewRuntimeConfigInterpreter())
	defer r.Close(t.Context())
	m, err := standard.NewBuilder(r).Compile(t.Context())
	if err != nil || len(m.ExportedFunctions()) != len(Functions) {
		t.Fatalf("compare our %d functions with wazero's WASI module: %v, want as many and no error", len(Functions), err)
	}
	for name, f := range m.ExportedFunctions() {
		want := ""
		for _, p := range f.ParamTypes() {
			want += map[api.ValueType]string{api.ValueTypeI32: "i", api.ValueTypeI64: "I"}[p]
		}
		if got, ok := Functions[name]; !ok || got.Params != want {
			t.Errorf("%s has %q, want %q", name, got.Params, want)
		}
	}
}

// The file system is read-only and confined to its root. A cloned process keeps its own read offsets.
func TestFiles(t *testing.T) {
	p, memory := newProcess(t), make([]byte, 512)
	run := func(p *Process, name string, args ...uint64) errno {
		return errno(Functions[name].Call(p, quietSystem{}, memory, args))
	}
	open := func(path string, flags uint64) errno {
		return run(&p, "path_open", rootFD, 0, 100, uint64(copy(memory[100:], path)), flags, 0, 0, 0, 0)
	}
	for path, want := range map[string]errno{"../lib/a": errNoent, "etc/passwd": errNoent, "lib/../../lib/a": errNoent} {
		if got := open(path, 0); got != want {
			t.Errorf("path_open(%q) = errno %d, want %d", path, got, want)
		}
	}
	if got := open("new", 1); got != errRofs { // 1 is O_CREAT
		t.Errorf("creating a file: %d, want errRofs", got)
	}
	if got := open("lib/./a", 0); got != success {
		t.Fatalf("path_open of an existing file = errno %d, want success", got)
	}
	fd, snapshot := uint64(memory[0]), p.Clone()
	le.PutUint64(memory[8:], 3<<32|200) // an iovec for three bytes at address 200
	for i, want := range []string{"hel", "lo", "", "hel"} {
		if i == 3 {
			p = snapshot
		}
		run(&p, "fd_read", fd, 8, 1, 0)
		if string(memory[200:][:memory[0]]) != want {
			t.Errorf("read %d = %q, want %q", i, memory[200:][:memory[0]], want)
		}
	}
	for _, bad := range []map[string][]byte{{"../a": nil}, {"a": nil, "a/b": nil}, {".": nil}} {
		if _, err := NewFiles(bad); err == nil {
			t.Errorf("NewFiles accepted the invalid paths %v", bad)
		}
	}
}

// WASI functions return the right errno. The steps run in order. Clocks 0 to 3 exist, descriptors 1 and 2 are standard output and error, and
// a path is an address and a length in memory, so 0, 5 is "lib/a". Closing a descriptor does not affect an earlier clone.
func TestErrorNumbers(t *testing.T) {
	p, memory := newProcess(t), append([]byte("lib/a"), make([]byte, 64)...)
	before := p.Clone()
	for _, step := range []struct {
		process *Process
		name    string
		args    []uint64
		want    errno
	}{
		{&p, "clock_time_get", []uint64{3, 0, 8}, success},
		{&p, "clock_time_get", []uint64{4, 0, 8}, errInval},
		{&p, "clock_res_get", []uint64{4, 8}, errInval},
		{&p, "path_readlink", []uint64{rootFD, 0, 5, 8, 8, 16}, errInval},
		{&p, "path_readlink", []uint64{rootFD, 0, 2, 8, 8, 16}, errNoent},
		{&p, "path_unlink_file", []uint64{rootFD, 0, 5}, errRofs},
		{&p, "fd_fdstat_set_flags", []uint64{1, 0}, success},
		{&p, "fd_close", []uint64{1}, success},
		{&p, "fd_close", []uint64{1}, errBadf},
		{&p, "fd_fdstat_set_flags", []uint64{1, 0}, errBadf},
		{&p, "fd_advise", []uint64{9, 0, 0, 0}, errBadf},
		{&p, "fd_write", []uint64{1, 8, 0, 8}, errBadf},
		{&p, "fd_write", []uint64{2, 8, 0, 8}, success},
		{&before, "fd_write", []uint64{1, 8, 0, 8}, success},
	} {
		if got := errno(Functions[step.name].Call(step.process, quietSystem{}, memory, step.args)); got != step.want {
			t.Errorf("%s%v: %d, want %d", step.name, step.args, got, step.want)
		}
	}
}

// FuzzCall checks that no arguments make a function panic.
func FuzzCall(f *testing.F) {
	for _, v := range []uint64{0, 1, 3, 60, 1 << 31, 1<<32 - 1, 1<<64 - 1} {
		f.Add(uint64(rootFD), v, v, v, make([]byte, 64))
		f.Add(v, uint64(0), uint64(1), v, []byte("\xff\xff\xff\xff\xff\xff\xff\xff"))
	}
	f.Fuzz(func(t *testing.T, a, b, c, d uint64, memory []byte) {
		for _, function := range Functions {
			p := newProcess(t)
			function.Call(&p, quietSystem{}, memory, []uint64{a, b, c, d, b, c, d, b, c})
		}
	})
}
