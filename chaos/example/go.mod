module example.org/break-my-service

go 1.27.0

require github.com/cairnstore/cairn v0.0.0

replace github.com/cairnstore/cairn => ../..
