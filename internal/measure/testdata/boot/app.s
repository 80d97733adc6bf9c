# app.efi: as -o app.o app.s && ld -m i386pep --subsystem 10 -s --no-insert-timestamp -e _start -o app.efi app.o
.globl _start
_start: movabs $0x800000000000000E,%rax # EFI_NOT_FOUND
ret
