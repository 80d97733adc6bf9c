//go:build linux && amd64

package ego

import (
	"bytes"
	"debug/elf"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"strconv"
	"strings"
	"sync"
)

// EGo's runtime returns pointers into its own heap, so the emulator needs memory inside the guest. It uses the value of the environment
// variable heapVariable, which lies on the guest's stack, and which the guest never reads.
const (
	heapVariable = "EDG_HEAP"
	heapSize     = blocks * blockSize
	blockSize    = 8 << 10
	blocks       = 12
)

// memory is the address space of a guest, with the runtime's heap in it.
type memory struct {
	file *os.File
	mu   sync.Mutex
	base uint64
	used [blocks]bool
}

var errMemory = errors.New("the guest's memory")

// openMemory opens the address space of a process that has just been executed, and finds the heap.
func openMemory(pid uint32) (*memory, error) {
	file, err := os.OpenFile(fmt.Sprintf("/proc/%d/mem", pid), os.O_RDWR, 0)
	if err != nil {
		return nil, err
	}
	m := &memory{file: file}
	if m.base, err = m.findHeap(pid); err != nil {
		return nil, errors.Join(err, file.Close())
	}
	return m, nil
}

// findHeap returns the address of heapVariable's value. Fields 50 and 51 of /proc/PID/stat give the bounds of the environment.
func (m *memory) findHeap(pid uint32) (uint64, error) {
	stat, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(stat), ") ") // skip the second field, which may contain spaces
	fields := strings.Fields(rest)
	if len(fields) < 49 {
		return 0, fmt.Errorf("%w: stat has %d fields", errMemory, len(fields)+2)
	}
	begin, err := strconv.ParseUint(fields[47], 10, 64)
	if err != nil {
		return 0, err
	}
	end, err := strconv.ParseUint(fields[48], 10, 64)
	if err != nil {
		return 0, err
	}
	env, err := m.readBytes(begin, int(end-begin))
	if err != nil {
		return 0, err
	}
	at := bytes.Index(env, []byte(heapVariable+"="))
	if at < 0 || len(env)-at <= heapSize {
		return 0, fmt.Errorf("%w: no heap in %d bytes of environment", errMemory, len(env))
	}
	return begin + uint64(at+len(heapVariable)+1), nil
}

func (m *memory) readBytes(at uint64, n int) ([]byte, error) {
	b := make([]byte, n)
	if _, err := m.file.ReadAt(b, int64(at)); err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("%w at %#x: %w", errMemory, at, err)
	}
	return b, nil
}

func (m *memory) writeBytes(at uint64, b []byte) error {
	if _, err := m.file.WriteAt(b, int64(at)); err != nil {
		return fmt.Errorf("%w at %#x: %w", errMemory, at, err)
	}
	return nil
}

func (m *memory) writeWord(at, value uint64) error {
	return m.writeBytes(at, binary.LittleEndian.AppendUint64(nil, value))
}

// allocateBlock puts bytes into the heap and returns their address.
func (m *memory) allocateBlock(b []byte) (uint64, error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for i, used := range m.used {
		if !used && len(b) <= blockSize {
			m.used[i] = true
			at := m.base + uint64(i)*blockSize
			return at, m.writeBytes(at, b)
		}
	}
	return 0, fmt.Errorf("%w: no room for %d bytes in the heap: does the program free what EGo gives it?", errMemory, len(b))
}

func (m *memory) freeBlock(at uint64) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if i := (at - m.base) / blockSize; at >= m.base && i < blocks {
		m.used[i] = false
	}
}

// makeClockCoarse emulates EGo's clocks, which return the time of the host kernel's last tick. Programs read the clock through the vDSO,
// without a system call, so it patches the guest's vDSO.
func (m *memory) makeClockCoarse(pid uint32) error {
	begin, size, err := findVDSO(pid)
	if err != nil {
		return err
	}
	image, err := m.readBytes(begin, size)
	if err != nil {
		return err
	}
	file, err := elf.NewFile(bytes.NewReader(image))
	if err != nil {
		return err
	}
	symbols, err := file.DynamicSymbols()
	if err != nil {
		return err
	}
	table := file.SectionByType(elf.SHT_DYNSYM)
	spare := binary.LittleEndian.Uint64(image[0x28:]) // the first section header, which is always empty, has room for code
	changed := 0
	for i, s := range symbols {
		if s.Name != "__vdso_clock_gettime" && s.Name != "clock_gettime" {
			continue
		}
		// cmp edi, 1; ja over; add edi, 5; over: jmp clock_gettime. The clocks 5 and 6 are the coarse kinds of 0 and 1.
		code := []byte{0x83, 0xff, 0x01, 0x77, 0x03, 0x83, 0xc7, 0x05, 0xe9}
		code = binary.LittleEndian.AppendUint32(code, uint32(int32(int64(s.Value)-int64(spare)-int64(len(code)+4))))
		if err := m.writeBytes(begin+spare, code); err != nil {
			return err
		}
		const symbolSize, valueAt = 24, 8
		if err := m.writeWord(begin+table.Offset+uint64(i+1)*symbolSize+valueAt, spare); err != nil { // DynamicSymbols leaves out the first
			return err
		}
		changed++
	}
	if changed == 0 {
		return fmt.Errorf("%w: the kernel's shared code has no clock", errMemory)
	}
	return nil
}

// findVDSO returns the location of the vDSO, the code that the kernel maps into every process.
func findVDSO(pid uint32) (begin uint64, size int, err error) {
	maps, err := os.ReadFile(fmt.Sprintf("/proc/%d/maps", pid))
	if err != nil {
		return 0, 0, err
	}
	for line := range strings.Lines(string(maps)) {
		if strings.HasSuffix(strings.TrimSpace(line), "[vdso]") {
			var end uint64
			if _, err := fmt.Sscanf(line, "%x-%x", &begin, &end); err != nil {
				return 0, 0, err
			}
			return begin, int(end - begin), nil
		}
	}
	return 0, 0, fmt.Errorf("%w: no code of the kernel's", errMemory)
}
