// Two ns-3 nodes on a link whose delay, rate and loss replay the trace of a satellite path.
//
// Copy this file into ns-3's scratch/ directory, then run:
//   ./ns3 run sky-path                    prints round-trip times in the format of `ping -D`
//   ./ns3 run "sky-path --tcp=TcpCubic"   adds a bulk transfer and prints its goodput each second
//
// Install your own applications on nodes.Get(0) and nodes.Get(1) in main().

#include "ns3/applications-module.h"
#include "ns3/core-module.h"
#include "ns3/internet-module.h"
#include "ns3/network-module.h"
#include "ns3/point-to-point-module.h"
#include "ns3/traffic-control-module.h"

#include <cstdio>
#include <iterator>

using namespace ns3;

namespace
{

struct Step
{
    double delayMs; // one way
    double rateMbps;
    double loss;
};

const double START_S = @START_S@; // Unix time
const int64_t STEP_MS = @STEP_MS@;
const Step STEPS[] = {
@STEPS@
};

const uint16_t ECHO_PORT = 7;
const uint16_t BULK_PORT = 5201;

void
Apply(NetDeviceContainer devices, Ptr<RateErrorModel> errors, size_t index)
{
    const Step& step = STEPS[index];
    const Time delay = Time::FromDouble(step.delayMs, Time::MS);
    const DataRate rate(static_cast<uint64_t>(step.rateMbps * 1e6));
    devices.Get(0)->GetChannel()->SetAttribute("Delay", TimeValue(delay));
    devices.Get(0)->SetAttribute("DataRate", DataRateValue(rate));
    devices.Get(1)->SetAttribute("DataRate", DataRateValue(rate));
    errors->SetRate(step.loss);
    if (index + 1 < std::size(STEPS))
    {
        Simulator::Schedule(MilliSeconds(STEP_MS), &Apply, devices, errors, index + 1);
    }
}

void
Ask(Ptr<Socket> socket, uint32_t number)
{
    SeqTsHeader stamp;
    stamp.SetSeq(number);
    Ptr<Packet> packet = Create<Packet>(64 - stamp.GetSerializedSize());
    packet->AddHeader(stamp);
    socket->Send(packet);
    Simulator::Schedule(MilliSeconds(STEP_MS), &Ask, socket, number + 1);
}

void
PrintAnswer(Ptr<Socket> socket)
{
    SeqTsHeader stamp;
    socket->Recv()->PeekHeader(stamp);
    std::printf("[%.6f] 64 bytes from 10.77.0.2: icmp_seq=%u time=%.3f ms\n",
                START_S + Simulator::Now().GetSeconds(),
                stamp.GetSeq(),
                (Simulator::Now() - stamp.GetTs()).ToDouble(Time::MS));
}

void
PrintGoodput(Ptr<PacketSink> sink, uint64_t before)
{
    const uint64_t bytes = sink->GetTotalRx();
    std::fprintf(stderr, "%.0f s: %.3f Mb/s\n", Simulator::Now().GetSeconds(), (bytes - before) * 8e-6);
    Simulator::Schedule(Seconds(1), &PrintGoodput, sink, bytes);
}

} // namespace

int
main(int argc, char* argv[])
{
    std::string tcp;
    CommandLine line(__FILE__);
    line.AddValue("tcp", "Congestion control of a bulk transfer: TcpCubic, TcpBbr...", tcp);
    Config::SetDefault("ns3::TcpSocket::SegmentSize", UintegerValue(1448));
    Config::SetDefault("ns3::TcpSocket::SndBufSize", UintegerValue(1 << 24));
    Config::SetDefault("ns3::TcpSocket::RcvBufSize", UintegerValue(1 << 24));
    line.Parse(argc, argv);
    if (!tcp.empty())
    {
        Config::SetDefault("ns3::TcpL4Protocol::SocketType", StringValue("ns3::" + tcp));
    }

    NodeContainer nodes;
    nodes.Create(2);
    PointToPointHelper link;
    link.SetQueue("ns3::DropTailQueue", "MaxSize", StringValue("@QUEUE@p"));
    NetDeviceContainer devices = link.Install(nodes);
    Ptr<RateErrorModel> errors = CreateObject<RateErrorModel>();
    errors->SetUnit(RateErrorModel::ERROR_UNIT_PACKET);
    devices.Get(0)->SetAttribute("ReceiveErrorModel", PointerValue(errors));
    devices.Get(1)->SetAttribute("ReceiveErrorModel", PointerValue(errors));
    Apply(devices, errors, 0);

    InternetStackHelper().Install(nodes);
    const Ipv4Address far = Ipv4AddressHelper("10.77.0.0", "255.255.255.0").Assign(devices).GetAddress(1);
    TrafficControlHelper().Uninstall(devices); // leave only the device's own queue

    UdpEchoServerHelper(ECHO_PORT).Install(nodes.Get(1));
    Ptr<Socket> asking = Socket::CreateSocket(nodes.Get(0), UdpSocketFactory::GetTypeId());
    asking->Connect(InetSocketAddress(far, ECHO_PORT));
    asking->SetRecvCallback(MakeCallback(&PrintAnswer));
    Simulator::Schedule(MicroSeconds(1), &Ask, asking, 1);

    if (!tcp.empty())
    {
        const InetSocketAddress address(far, BULK_PORT);
        BulkSendHelper bulk("ns3::TcpSocketFactory", address);
        bulk.SetAttribute("SendSize", UintegerValue(1448));
        bulk.Install(nodes.Get(0));
        Ptr<Application> sink = PacketSinkHelper("ns3::TcpSocketFactory", address).Install(nodes.Get(1)).Get(0);
        Simulator::Schedule(Seconds(1), &PrintGoodput, DynamicCast<PacketSink>(sink), 0);
    }

    Simulator::Stop(MilliSeconds(STEP_MS * std::size(STEPS)));
    Simulator::Run();
    Simulator::Destroy();
    return 0;
}
