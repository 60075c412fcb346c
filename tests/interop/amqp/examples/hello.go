// go mod init hello && go get github.com/rabbitmq/amqp091-go
package main

import (
	"cmp"
	"fmt"
	"os"

	amqp "github.com/rabbitmq/amqp091-go"
)

func main() {
	connection := must(amqp.Dial(cmp.Or(os.Getenv("AMQP_URL"), "amqp://127.0.0.1:7420")))
	defer connection.Close()
	channel := must(connection.Channel())
	must(channel.QueueDeclare("hello", true /* durable */, false, false, false, nil))

	check(channel.Confirm(false))
	message := amqp.Publishing{Body: []byte("Hello from Go"), DeliveryMode: amqp.Persistent}
	if !must(channel.PublishWithDeferredConfirm("", "hello", false, false, message)).Wait() {
		panic("the message was not confirmed")
	}

	delivery := <-must(channel.Consume("hello", "", false, false, false, false, nil))
	fmt.Println(string(delivery.Body))
	check(delivery.Ack(false))
}

func must[T any](value T, err error) T { check(err); return value }

func check(err error) {
	if err != nil {
		panic(err)
	}
}
