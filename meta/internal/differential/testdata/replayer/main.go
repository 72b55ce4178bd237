// Command replayer is built inside the source tree of a release, and replays logs with its state
// machine. With the argument "schema", it prints the release's message definitions instead.
package main

import (
	"log"
	"os"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protodesc"
	"google.golang.org/protobuf/reflect/protoregistry"
	"google.golang.org/protobuf/types/descriptorpb"

	"github.com/cairnstore/cairn/meta/internal/differential"
)

func main() {
	var err error
	if len(os.Args) > 1 {
		err = printSchema()
	} else {
		err = differential.Serve(os.Stdin, os.Stdout)
	}
	if err != nil {
		log.Fatal(err)
	}
}

func printSchema() error {
	set := &descriptorpb.FileDescriptorSet{}
	for file := range protoregistry.GlobalFiles.RangeFiles {
		set.File = append(set.File, protodesc.ToFileDescriptorProto(file))
	}
	encoded, err := proto.Marshal(set)
	if err == nil {
		_, err = os.Stdout.Write(encoded)
	}
	return err
}
