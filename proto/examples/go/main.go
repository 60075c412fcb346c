// Produces the lines of the standard input, one record each, then prints partition 0: go run . HOST:PORT TOPIC
//
// The .proto files name no Go package, so options set it for each file and both plugins:
//
//	go install google.golang.org/protobuf/cmd/protoc-gen-go@latest
//	go install google.golang.org/grpc/cmd/protoc-gen-go-grpc@latest
//	module=example.org/records
//	for file in proto/tidelog/v1/*.proto; do
//	  package=M${file#proto/}=$module/tidelog/v1
//	  packages+=(--go_opt=$package --go-grpc_opt=$package)
//	done
//	protoc -I proto --go_out=. --go_opt=module=$module --go-grpc_out=. --go-grpc_opt=module=$module \
//	  "${packages[@]}" proto/tidelog/v1/*.proto
package main

import (
	"bufio"
	"context"
	"fmt"
	"log"
	"os"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	pb "example.org/records/tidelog/v1"
)

var clients = map[string]pb.BrokerClient{}

// tokenFile sends the token in a file with every call, and only over TLS.
type tokenFile string

func (path tokenFile) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := os.ReadFile(string(path))
	return map[string]string{"authorization": "Bearer " + strings.TrimSpace(string(token))}, err
}

func (tokenFile) RequireTransportSecurity() bool { return true }

// security selects TLS and a token if TIDELOG_CA_FILE and TIDELOG_TOKEN_FILE are set.
func security() []grpc.DialOption {
	if os.Getenv("TIDELOG_CA_FILE") == "" {
		return []grpc.DialOption{grpc.WithTransportCredentials(insecure.NewCredentials())}
	}
	tls, err := credentials.NewClientTLSFromFile(os.Getenv("TIDELOG_CA_FILE"), "")
	if err != nil {
		log.Fatal(err)
	}
	token := tokenFile(os.Getenv("TIDELOG_TOKEN_FILE"))
	return []grpc.DialOption{grpc.WithTransportCredentials(tls), grpc.WithPerRPCCredentials(token)}
}

// broker returns the client for the broker at address. Clients are cached, so there is one connection per broker.
func broker(address string) pb.BrokerClient {
	if clients[address] == nil {
		// A response may be larger than the 4 MiB that gRPC accepts by default.
		large := grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16 << 20))
		connection, err := grpc.NewClient(address, append(security(), large)...)
		if err != nil {
			log.Fatal(err)
		}
		clients[address] = pb.NewBrokerClient(connection)
	}
	return clients[address]
}

// produce sends records to any broker, which passes them on to the leaders of their partitions.
func produce(address string, topic *pb.TopicRef, records []*pb.NewRecord) {
	request := &pb.ProduceRecordsRequest{Topic: topic, Acks: pb.Acks_ACKS_ALL, Records: records}
	response, err := broker(address).ProduceRecords(context.Background(), request)
	if err != nil {
		log.Fatal(err)
	}
	for _, result := range response.Results {
		if failure := result.GetError(); failure != nil {
			log.Fatal(failure.Message)
		}
	}
}

// consume prints a partition's current records. A broker that does not host the partition redirects it to the leader.
func consume(address string, topic *pb.TopicRef, partition uint32) {
	earliest := &pb.FetchRecordsRequest_Named{Named: pb.NamedOffset_NAMED_OFFSET_EARLIEST}
	request := &pb.FetchRecordsRequest{Topic: topic, Partition: partition, Position: earliest}
	stream, err := broker(address).FetchRecords(context.Background(), request)
	if err != nil {
		log.Fatal(err)
	}
	for {
		response, err := stream.Recv()
		if err != nil {
			log.Fatal(err)
		}
		if failure := response.GetError(); failure != nil {
			if failure.Code != pb.ErrorCode_ERROR_CODE_NOT_LEADER || failure.Leader == nil {
				log.Fatal(failure.Message)
			}
			consume(failure.Leader.Address, topic, partition)
			return
		}
		fetched := response.GetFetched()
		for _, record := range fetched.Records {
			fmt.Println(record.Offset, string(record.Value))
		}
		if fetched.NextOffset >= fetched.HighWatermark {
			return
		}
	}
}

func main() {
	address, topic := os.Args[1], &pb.TopicRef{By: &pb.TopicRef_Name{Name: os.Args[2]}}
	var records []*pb.NewRecord
	for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
		line := []byte(lines.Text())
		records = append(records, &pb.NewRecord{Key: line, Value: line})
	}
	produce(address, topic, records)
	consume(address, topic, 0)
}
