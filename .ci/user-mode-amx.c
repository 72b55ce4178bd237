// User-mode Linux 6.1 passes a fixed buffer for a process's vector registers. On a CPU with AMX, the host refuses to set
// them from one that small. Preloaded into it, this ptrace completes the buffer with what the process has.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <elf.h>
#include <linux/ptrace.h>
#include <string.h>
#include <sys/uio.h>

static long (*next)(int, int, void *, void *);

__attribute__((constructor)) static void find_next(void) { next = dlsym(RTLD_NEXT, "ptrace"); }

long ptrace(int request, int pid, void *address, void *data) {
	static char registers[16384]; // its stacks are small, and only one thread traces
	struct iovec whole = {registers, sizeof registers}, *part = data;
	if (request == PTRACE_SETREGSET && address == (void *)NT_X86_XSTATE &&
	    next(PTRACE_GETREGSET, pid, address, &whole) == 0 && part->iov_len < whole.iov_len) {
		memcpy(registers, part->iov_base, part->iov_len);
		data = &whole;
	}
	return next(request, pid, address, data);
}
