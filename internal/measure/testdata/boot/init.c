// The program in initrd.gz: prints the PCRs and the event log of the TPM in hexadecimal, and turns the machine off.
// gcc -Os -nostdlib -static -fno-stack-protector -fno-asynchronous-unwind-tables -fno-pie -no-pie -Wl,-z,norelro,--build-id=none,-N -o init init.c
static long sc(long n, long a, long b, long c, long d, long e) {
	long r;
	register long r10 __asm__("r10") = d, r8 __asm__("r8") = e;
	__asm__ volatile("syscall" : "=a"(r) : "a"(n), "D"(a), "S"(b), "d"(c), "r"(r10), "r"(r8) : "rcx", "r11", "memory");
	return r;
}

static int out;

static void dump(const char *n) {
	static char b[512], h[1025];
	int f = sc(2, (long)n, 0, 0, 0, 0); // open
	long k;
	while ((k = sc(0, f, (long)b, 512, 0, 0)) > 0) { // read
		for (long i = 0; i < k; i++) {
			h[2 * i] = "0123456789abcdef"[(b[i] >> 4) & 15];
			h[2 * i + 1] = "0123456789abcdef"[b[i] & 15];
		}
		h[2 * k] = '\n';
		sc(1, out, (long)h, 2 * k + 1, 0, 0); // write
	}
}

void _start(void) {
	sc(83, (long)"/d", 0755, 0, 0, 0); // mkdir
	sc(83, (long)"/s", 0755, 0, 0, 0);
	sc(165, (long)"d", (long)"/d", (long)"devtmpfs", 0, 0); // mount
	sc(165, (long)"s", (long)"/s", (long)"sysfs", 0, 0);
	sc(165, (long)"k", (long)"/s/kernel/security", (long)"securityfs", 0, 0);
	out = sc(2, (long)"/d/ttyS0", 2, 0, 0, 0);
	sc(1, out, (long)"\n== PCRS\n", 9, 0, 0);
	char p[] = "/s/class/tpm/tpm0/pcr-sha256/00";
	for (int i = 0; i < 16; i++) {
		if (i < 10) {
			p[29] = '0' + i;
			p[30] = 0;
		} else {
			p[29] = '1';
			p[30] = '0' + i - 10;
		}
		dump(p);
	}
	sc(1, out, (long)"== LOG\n", 7, 0, 0);
	dump("/s/kernel/security/tpm0/binary_bios_measurements");
	sc(1, out, (long)"== END\n", 7, 0, 0);
	sc(162, 0, 0, 0, 0, 0); // sync
	long t[2] = {1, 0};
	sc(35, (long)t, 0, 0, 0, 0);                            // nanosleep
	sc(169, 0xfee1dead, 672274793, 0x4321fedc, 0, 0); // reboot: power off
	for (;;)
		;
}
