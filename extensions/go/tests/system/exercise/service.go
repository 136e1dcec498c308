// SPDX-License-Identifier: Apache-2.0

package main

import (
	"errors"
	"fmt"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/emptypb"

	"exercise/pb"
	"lockstep"
)

var (
	users    = lockstep.NewTable("user", byEmail, byTeam, byTag)
	unlisted = lockstep.NewTable[*pb.User]("unlisted")

	byEmail = lockstep.NewIndex("email", func(user *pb.User) lockstep.Key {
		if user.Email == "" {
			return ""
		}
		return lockstep.NewKey(user.Email)
	}).Unique()

	byTeam = lockstep.NewIndex("team", func(user *pb.User) lockstep.Key {
		if user.Team == "panic" {
			panic("no such team")
		}
		return lockstep.NewKey(user.Team, user.Age)
	})

	byTag = lockstep.NewMultiIndex("tag", func(user *pb.User) (keys []lockstep.Key) {
		if user.Tags != nil {
			keys = append(keys, lockstep.NewKey("any"))
		}
		for _, tag := range user.Tags {
			keys = append(keys, lockstep.NewKey(tag))
		}
		return keys
	})
)

var methods = []lockstep.Method{
	lockstep.Command("/exercise.v1.Exercise/Save", save).WithHTTPPaths("/save"),
	lockstep.Command("/exercise.v1.Exercise/Fail", fail),
	lockstep.OperatorCommand("/exercise.v1.Exercise/Reset", reset),
	lockstep.PipelinedCommand("/exercise.v1.Exercise/SaveAll", save),
	lockstep.Query("/exercise.v1.Exercise/Find", find),
	lockstep.NodeQuery("/exercise.v1.Exercise/Where", where),
	lockstep.Stream("/exercise.v1.Exercise/List", list),
	lockstep.Stream("/exercise.v1.Exercise/Follow", follow),
	lockstep.Stream("/exercise.v1.Exercise/Join", join),
}

func save(tx *lockstep.Tx, user *pb.User) (*pb.User, error) {
	users.Put(tx, user.Id, user)
	return user, nil
}

func fail(tx *lockstep.Tx, how *pb.Text) (*emptypb.Empty, error) {
	tx.Put("failed", nil)
	return nil, errorOf(how.Text)
}

func errorOf(kind string) error {
	notFound := status.Error(codes.NotFound, "it is missing")
	scores := &pb.User{Scores: map[string]int32{"a": 1, "b": 2, "c": 3}}
	detailed, _ := status.New(codes.Aborted, "it has details").WithDetails(scores, &pb.Text{})
	return map[string]error{
		"details": fmt.Errorf("while looking: %w", detailed.Err()),
		"status":  notFound,
		"wrapped": fmt.Errorf("while looking: %w", notFound),
		"plain":   errors.New("it is broken"),
		"coded":   lockstep.WithCode(notFound, 77),
		"pending": lockstep.ErrPending,
	}[kind]
}

func reset(tx *lockstep.Tx, _ *emptypb.Empty) (*emptypb.Empty, error) {
	tx.Allow(1_000_000)
	for id := range users.Scan(tx, lockstep.Range{}) {
		users.Delete(tx, id)
	}
	return nil, nil
}

func find(view *lockstep.View, email *pb.Text) (*pb.User, error) {
	user, ok := byEmail.Find(view, lockstep.NewKey(email.Text))
	if !ok {
		return nil, status.Error(codes.NotFound, "there is no such user")
	}
	return user, nil
}

func echo(_ *lockstep.View, text *pb.Text) (*pb.Text, error) {
	return text, nil
}

func where(_ *lockstep.View, _ *emptypb.Empty, node []byte) (*pb.Text, error) {
	return &pb.Text{Text: strconv.Quote(string(node))}, nil
}

// list sends two users in each step.
func list(step *lockstep.Step[*pb.User], _ *emptypb.Empty) error {
	page, token := users.Page(step, lockstep.Range{}, string(step.Cursor()), 2)
	for _, user := range page {
		step.Send(user)
	}

	if token != "" {
		step.Continue([]byte(token))
	}
	return nil
}

// follow sends an empty response, and then waits until a key exists.
func follow(step *lockstep.Step[*pb.Text], request *pb.Text) error {
	key := string(step.Cursor())
	if request != nil {
		key = request.Text
		step.Send(&pb.Text{})
	}

	if value, ok := step.Get(key); ok {
		step.Send(&pb.Text{Text: fmt.Sprintf("%s %t", value, step.Age() > 0)})
	} else {
		step.Wait([]byte(key), "other", key)
	}
	return nil
}

func join(step *lockstep.Step[*pb.Text], request *pb.Text) error {
	joined := string(step.Cursor()) + request.Text
	step.Send(&pb.Text{Text: joined})
	step.Continue([]byte(joined))
	return nil
}
