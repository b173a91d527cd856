// A NestJS service that knows nothing of Sluice. Its argument is the address of a broker.
import "reflect-metadata";
import { Controller, Module } from "@nestjs/common";
import { NestFactory } from "@nestjs/core";
import { MessagePattern, RpcException, Transport } from "@nestjs/microservices";

class Orders {
  /** @param {{number: number}} order */
  accept(order) {
    if (order.number < 0) {
      throw new RpcException("no such order");
    }
    return { accepted: order };
  }
}

class Service {}

// Without a compiler, the decorators must be called as functions.
MessagePattern("nest")(Orders.prototype, "accept", Object.getOwnPropertyDescriptor(Orders.prototype, "accept"));
Controller()(Orders);
Module({ controllers: [Orders] })(Service);

const options = { client: { brokers: [process.argv[2]] }, subscribe: { fromBeginning: true } };
const service = await NestFactory.createMicroservice(Service, { transport: Transport.KAFKA, options });
await service.listen();
