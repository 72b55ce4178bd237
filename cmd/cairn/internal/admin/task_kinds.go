package admin

import "context"

// TaskFunc runs the steps of a task, starting where run says, and returns a result that can be
// encoded as JSON. It may be stopped at any point and called again on another host, so each step
// must be repeatable. It need not clean up after an error: when a task fails or is cancelled, the
// metadata service removes what the task owns.
type TaskFunc func(ctx context.Context, run *TaskRun) (result any, err error)

// TaskKinds has the function for each kind of task. The package of each subject adds its own in init. The names, the
// arguments, the steps and the cursors are stored in the metadata, so later versions must keep understanding them.
var TaskKinds = map[string]TaskFunc{}
