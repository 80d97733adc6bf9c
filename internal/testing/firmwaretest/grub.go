package firmwaretest

import "debug/elf"

// GRUB returns a stand-in for GRUB's EFI program, which has only its modules and its configuration directory. If search is set, it
// imitates the versions that search other partitions for their configuration.
func GRUB(directory string, search bool, modules ...string) []byte {
	object := func(kind uint32, data []byte) []byte { return append(encode(kind, uint32(8+len(data))), data...) }
	list := object(3, []byte(directory+"\x00"))
	for _, name := range modules {
		symbol := "grub_file_open"
		if search && name == "normal" {
			symbol = "grub_device_iterate"
		}
		list = append(list, object(0, module(name, symbol))...)
	}
	const head = 24
	return Program(Section{Name: "mods", Data: append(encode([]byte("mimg"), uint32(0), uint64(head), uint64(head+len(list))), list...)})
}

// module is an object file with a name, which uses a symbol of GRUB's core.
func module(name, symbol string) []byte {
	const headerSize = 64
	names := []byte("\x00.modname\x00.symtab\x00.strtab\x00.shstrtab\x00")
	symbols := encode(elf.Sym64{}, elf.Sym64{Name: 1, Info: elf.ST_INFO(elf.STB_GLOBAL, elf.STT_NOTYPE)})
	data := []byte{}
	section := func(at uint32, kind elf.SectionType, link, size uint32, content []byte) elf.Section64 {
		s := elf.Section64{Name: at, Type: uint32(kind), Off: uint64(headerSize + len(data)), Size: uint64(len(content)), Link: link, Entsize: uint64(size)}
		data = append(data, content...)
		return s
	}
	sections := []elf.Section64{
		{},
		section(1, elf.SHT_PROGBITS, 0, 0, []byte(name+"\x00")),
		section(10, elf.SHT_SYMTAB, 3, elf.Sym64Size, symbols),
		section(18, elf.SHT_STRTAB, 0, 0, []byte("\x00"+symbol+"\x00")),
		section(26, elf.SHT_STRTAB, 0, 0, names),
	}
	header := elf.Header64{Type: uint16(elf.ET_REL), Machine: uint16(elf.EM_X86_64), Version: 1, Shoff: uint64(headerSize + len(data)), Ehsize: headerSize,
		Shentsize: 64, Shnum: uint16(len(sections)), Shstrndx: uint16(len(sections) - 1)}
	copy(header.Ident[:], []byte{0x7F, 'E', 'L', 'F', byte(elf.ELFCLASS64), byte(elf.ELFDATA2LSB), 1})
	return append(append(encode(header), data...), encode(sections)...)
}
