# The guest of the lifecycle test: one boot sector that sleeps between timer ticks. It releases the
# devices that are to be unplugged, and powers off when the power button is pressed. For each byte
# on its serial port it increments a counter on its disk, and answers with one line of numbers:
#
#	=ERRORS DISK_COUNTER ANSWERS_SINCE_BOOT CPUID_EAX CPUID_ECX UUID*4 (PCI_ADDRESS PCI_ID)...
#
#	as --32 -o guest.o guest.asm && ld -m elf_i386 -Ttext 0x7c00 -e 0x7c00 --oformat binary -o guest.bin guest.o

	.code16
	.set counter, 0x7e00		# the disk's second sector

	cli
	xor %ax, %ax
	mov %ax, %ds
	mov %ax, %ss
	mov $0x7c00, %sp
	mov %dl, drive
	lgdt gdt			# fill 4 MiB of memory, so that a slow migration lasts for seconds
	mov %cr0, %eax
	inc %ax
	mov %eax, %cr0
	pushw $8
	pop %es
	mov $0x100000, %edi
	mov %edi, %ecx
	addr32 rep stosl
	dec %ax
	mov %eax, %cr0
	push %ds
	pop %es
	movl $tick, 8*4			# the BIOS's own timer handler would read the serial port
	mov $0xfe, %al
	out %al, $0x21
	mov $0x602, %dx			# ACPI PM1 enable: the power button
	mov button, %ax
	out %ax, %dx

idle:	sti
	hlt
	cli
	mov $0x600, %dx			# PM1 status
	in %dx, %ax
	test %ax, button
	jz 1f
	mov $0x604, %dx			# PM1 control: power off
	mov $0x2000, %ax
	out %ax, %dx
1:	mov $0x620, %dx			# GPE status: PCI hot-plug
	in %dx, %al
	and $2, %al
	jz 3f
	out %al, %dx
	mov $63, %ecx
2:	mov $0xcd0, %dx			# select a bus, and eject what is going down
	mov %ecx, %eax
	out %eax, %dx
	mov $0xc4, %dl
	in %dx, %eax
	mov $0xc8, %dl
	out %eax, %dx
	dec %cx
	jns 2b
3:	mov $0x3fd, %dx
	in %dx, %al
	test $1, %al
	jz idle
	mov $0xf8, %dl
	in %dx, %al

	mov $0x201, %ax
	call disk
	incl counter
	mov $0x301, %ax
	call disk
	incl answers
	mov $'=', %al
	call put
	mov errors, %eax
	call number
	mov counter, %eax
	call number
	mov answers, %eax
	call number
	mov $1, %eax
	cpuid
	call number
	mov %ecx, %eax
	call number
	mov $0x510, %dx			# QEMU's firmware configuration: the UUID
	mov $2, %ax
	out %ax, %dx
	mov $16, %bx
4:	mov $0x511, %dx
	shl $8, %eax
	in %dx, %al
	dec %bx
	test $3, %bl
	jnz 4b
	call number
	test %bx, %bx
	jnz 4b
	mov $0x80000000, %ebx		# every function of 64 PCI buses
5:	mov $0xcf8, %dx
	mov %ebx, %eax
	out %eax, %dx
	mov $0xfc, %dl
	in %dx, %eax
	cmp $0xffff, %ax
	je 6f
	xchg %eax, %ebx
	call number
	xchg %eax, %ebx
	call number
6:	add $0x100, %ebx
	cmp $0x80400000, %ebx
	jb 5b
	mov $'\n', %al
	call put
	jmp idle

disk:	mov $counter, %bx
	mov $2, %cx
	movzbw drive, %dx
	int $0x13
	adcl $0, errors
	ret

number:	pushal				# prints %eax in hexadecimal, and a space
	mov $8, %cx
1:	rol $4, %eax
	push %ax
	and $15, %al
	cmp $10, %al
	sbb $0x69, %al
	das
	call put
	pop %ax
	loop 1b
	mov $' ', %al
	call put
	popal
	ret

put:	mov %al, %ah
	mov $0x3fd, %dx
1:	in %dx, %al
	test $0x20, %al
	jz 1b
	mov $0xf8, %dl
	mov %ah, %al
	out %al, %dx
	ret

tick:	push %ax
	mov $0x20, %al
	out %al, $0x20
	pop %ax
	iret

gdt:	.word 15			# its unused first entry points to it
	.long gdt
	.word 0
	.quad 0x00cf92000000ffff	# 4 GiB of data
drive:	.byte 0
errors:	.long 0
answers: .long 0
	.org 508
button:	.word 0x100			# 0: it ignores the power button
	.word 0xaa55
